"""What a seller does to a customer, from adding it to closing it. Moving its money needs its OWNER
key, which the gateway has if the customer is managed.
"""

import json
import re
from asyncio import Semaphore, gather, to_thread
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from tallystick import (
    AccessDenied,
    AccountFlags,
    AccountRow,
    ClaimRow,
    ConfigurationError,
    InvalidArgument,
    KeyFile,
    KeyRefused,
    KeyRow,
    KeyStatus,
    LedgerId,
    PrincipalId,
    Scope,
    Signer,
    SigningKey,
    TallystickError,
    UnknownKey,
)
from tallystick.profile import find_profile, load_signer
from tallystick.texts.address_book import AccountEntry, load_book, require_name
from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.customers import budgets, custody, enrolment, key_records
from tallystick_gateway.customers.budgets import UTC, Budget, Limits, new_key
from tallystick_gateway.customers.reconcile import open_reconciler
from tallystick_gateway.customers.rules import NewMember, clean, clean_contact, split_name
from tallystick_gateway.customers.teams import Teams
from tallystick_gateway.problems.errors import NameTaken, Rejected
from tallystick_gateway.store import customers, key_changes, key_lookups, members
from tallystick_gateway.store.api_keys import MAIN, ApiKey, Ends, Restrictions
from tallystick_gateway.store.customers import CLOSED, CLOSING, PAUSED, Customer
from tallystick_gateway.store.debits import CLOSING_PREFIX, RETURN, Debit
from tallystick_gateway.store.payments import CANCELLED, Payments
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.top_up.debits import Debits
from tallystick_gateway.top_up.service import open_debits

_READS_AT_ONCE: Final = 20


@dataclass(frozen=True, slots=True)
class CustomerDetails:
    """A customer to add.

    Attributes:
        name: For commands and URLs. Text that is no valid name becomes the display name, and the
            name is derived from it.
        display_name: In any script.
        contact: Such as an e-mail address.
        limit: For all of its keys together.
        zone: The time zone of its days and months. By default the console's, if the ledger has it.
        restrictions: For all of its keys.
    """

    name: str
    display_name: str = ""
    contact: str = ""
    limit: Budget = field(default_factory=dict)
    zone: str = ""
    restrictions: Restrictions = field(default_factory=Restrictions)

    def first_member(self, name: str, *, is_managed: bool) -> NewMember:
        """Returns the member with the main key. But an unmanaged customer with only a daily limit
        starts with a key for one program, which has that limit as its budget, and is no lead.
        That key has exactly the name that was asked for.
        """
        if not is_managed and self.limit.keys() == {"daily"}:
            return NewMember(
                "", self.limit, require_name(self.name), restrictions=self.restrictions
            )
        return NewMember(MAIN, name=name, restrictions=self.restrictions, is_lead=True)


class Customers(Teams):
    @property
    def debits(self) -> Debits:
        return open_debits(self.client, self.database, self.settings)

    async def create(
        self,
        details: CustomerDetails,
        registrar: Signer | None = None,
        hand_over: Callable[[KeyFile], None] | None = None,
        on_create: Callable[[Customer], None] = lambda _: None,
    ) -> tuple[Customer, str]:
        """Registers a customer with an account, and returns it with its first API key.

        It is managed, unless `hand_over` takes its OWNER key. `registrar` defaults to the setting
        `register_key`. After an error, call this again: nobody knows the account that is left.
        `on_create` runs in the transaction that stores the customer.
        """
        client = self.client
        registrar = registrar or self.registrar()
        name, shown = split_name(details.name, details.display_name)
        contact = clean_contact(details.contact)
        if hand_over and all(amount is None for amount in details.limit.values()):
            raise InvalidArgument("A customer that keeps its OWNER key needs a limit.")
        await to_thread(customers.require_free, self.database, name)
        first = details.first_member(name, is_managed=not hand_over)
        limit = {} if first.budget else details.limit
        unit = await self.unit()
        zone = await self._zone(details.zone or (UTC if first.budget else ""))
        if hand_over:
            key = new_key()
            owner = Signer(key, (await client.principals.register(key, signer=registrar)).id)
        else:
            owner = await custody.register(client, self.database, registrar)
        created = await client.accounts.open(unit, signer=owner)
        account = created.id.hex()
        new = Customer(
            account,
            owner.principal.hex(),
            name,
            shown,
            contact,
            is_managed=not hand_over,
            zone=zone,
        )
        applicants = [enrolment.new_applicant(new, first)]
        async with open_reconciler(client, self.database, self.amounts, unit, new, owner) as opened:
            request = enrolment.request_for(new, applicants, limit)
            outcome = await opened.apply([applicants[0].member], request)
        if hand_over:
            hand_over(KeyFile(owner.key, owner.principal, name))

        def store() -> tuple[Customer, str]:
            with self.database.change(is_bulk=True) as change:
                customers.require_free(self.database, name)
                customers.create(change, new, created.receipt.sequence)
                ((_, secret),) = self._issue(opened, outcome, applicants)
                customer = customers.get(self.database, account)
                if customer.is_managed:
                    members.save_owner(self.database, change, account, owner.key)
                if limit:
                    self._record("customer.limited", name, customer, limit)
                on_create(customer)
            return customer, secret

        return await to_thread(store)

    async def create_invited(
        self, details: CustomerDetails, payer: Payer, team_key: str, on_create: Callable[[], None]
    ) -> str:
        """Adds a customer that has signed a SPEND key by itself, and returns its API key.
        `on_create` runs in the transaction that stores the customer.
        """

        def store() -> str:
            with self.database.change() as change:
                if {*customers.accounts_named(self.database, details.name)} - {payer.account}:
                    raise NameTaken(
                        f"Customer {details.name} already exists, with another account."
                    )
                secret = self.keys.make(details.name, payer, details.restrictions)
                customer = customers.get(self.database, payer.account.hex())
                given = {x: getattr(details, x) for x in ("display_name", "contact", "zone")}
                given["team_key"] = customer.team_key or team_key
                values = {name: value for name, value in given.items() if value}
                customers.save(self.database, change, customer, "", **values)
                on_create()
            return secret

        return await to_thread(store)

    def add_to_address_book(self, customer: Customer) -> None:
        """Lets commands such as `bill` find a customer, if the seller's address book is writable
        and the name is free. Pass no name that a stranger has chosen. It blocks.
        """
        with suppress(ConfigurationError, InvalidArgument):
            if profile := find_profile(self.settings.profile):
                book = load_book(profile.parent)
                account = require_name(f"{customer.name}.{self.settings.unit}")
                if customer.name not in book.principals and account not in book.accounts:
                    book.principals[customer.name] = PrincipalId(bytes.fromhex(customer.principal))
                    book.accounts[account] = AccountEntry(customer.id, self.settings.unit)
                    book.save()

    async def page(self, after: str = "", size: int | None = None) -> list[Json]:
        """Describes the customers whose accounts follow `after`, with their balances."""
        found = await to_thread(customers.page, self.database, after, size)
        payers = await to_thread(key_lookups.spenders, self.keys, [each.id for each in found])
        readers = {each.account: each.signer for each in payers}
        reads = Semaphore(_READS_AT_ONCE)

        async def describe(customer: Customer) -> Json:
            row = None
            if reader := readers.get(customer.id):
                async with reads:
                    with suppress(AccessDenied):  # the customer has revoked that key
                        row = await self.client.accounts.get(customer.id, signer=reader)
            return self._with_balance(customer, row)

        return await gather(*map(describe, found))

    async def account(self, customer: Customer) -> AccountRow | None:
        """Returns a customer's account, if the gateway has a key that can read it."""
        for reader in await self.readers(customer):
            with suppress(AccessDenied):
                return await self.client.accounts.get(customer.id, signer=reader)
        return None

    async def claims(self, customer: Customer) -> list[ClaimRow] | None:
        """Returns a customer's open claims to the gateway's providers, or None if it cannot read
        them. Its debts to other sellers are not the seller's business.

        It tries each of the customer's keys that the gateway has, until the ledger accepts one.
        """
        joined = await to_thread(ProviderStore(self.database).all)
        payees = {(await self.own_account()).account, *(each.file.account_id for each in joined)}
        for reader in await self.readers(customer):
            with suppress(AccessDenied):
                rows = await self.client.claims(signer=reader)
                own = (x for x in rows if x.is_open and x.payer_account == customer.id)
                return [each for each in own if each.payee_account in payees]
        return None

    async def describe(self, customer: Customer) -> Json:
        """Returns a customer with its members, as the admin API and the commands show it."""
        state = await self.state(customer)
        now_ns = self.client.now_ns()
        decimal = self.amounts.decimal

        def budget(rows: Limits) -> Json:
            return {
                name: {"amount": decimal(x.amount), "used": decimal(x.used_at(now_ns))}
                for name, x in rows.items()
            }

        default = json.loads(customer.default_budget or "{}")
        claims = await self.claims(customer)
        return self._with_balance(customer, await self.account(customer)) | {
            "owed": None if claims is None else decimal(sum(each.rest for each in claims)),
            "zone": customer.zone,
            "takeover": customer.takeover or None,
            "limit": budget(state.limit),
            "uncovered": state.uncovered,
            "default_budget": budgets.describe(self.amounts, default),
            "members": [
                {
                    "id": each.member.id,
                    "member": each.member.identity or each.key.name,
                    "name": each.key.name,
                    "label": each.member.label,
                    "budget": budget(each.budget),
                    "is_stopped": each.is_stopped,
                }
                for each in state.members
            ],
        }

    def _with_balance(self, customer: Customer, row: AccountRow | None) -> Json:
        return customer.describe() | {
            "available": self.amounts.decimal(row.available) if row else None,
            "held": self.amounts.decimal(row.debits_pending) if row else None,
            "unit": self.settings.unit,
        }

    def _require_not_in_settings(self, name: str) -> None:
        """Refuses to free a name by which single sign-on would then find another customer."""
        console = self.settings.console
        if console and console.oidc and name in console.oidc.teams:
            raise Rejected("First replace this name in console.oidc.teams with the account ID.")

    async def edit(
        self,
        customer: Customer,
        *,
        name: str | None = None,
        display_name: str | None = None,
        contact: str | None = None,
        limit: Budget | None = None,
        default_budget: Budget | None = None,
    ) -> None:
        """Changes what is passed. A new name changes neither API keys nor past reports."""
        values = {}
        if name is not None and name != customer.name:
            values["name"] = require_name(name)
            self._require_not_in_settings(customer.name)
        if display_name is not None:
            values["display_name"] = clean(display_name, "display_name", limits.MAX_NAME_CHARACTERS)
        if contact is not None:
            values["contact"] = clean_contact(contact)

        def check() -> None:
            if "name" in values and customers.accounts_named(self.database, values["name"]):
                raise NameTaken(f"Customer {name} already exists.")

        def store() -> None:
            with self.database.change(is_quiet=True) as change:
                check()
                customers.save(self.database, change, customer, "changed", **values)

        await to_thread(check)
        if limit:
            await self.set_limit(customer, limit)
        if default_budget:
            await self.set_default_budget(customer, default_budget)
        if values:
            await to_thread(store)

    async def pause(self, customer: Customer, *, is_paused: bool = True) -> Customer:
        """Refuses new calls with all of a customer's keys, or allows them again."""
        state = PAUSED if is_paused else ""
        return await to_thread(key_changes.set_customer_state, self.database, customer, state)

    async def first_key(self, customer: Customer) -> ApiKey | None:
        """Returns the key that `replace_key` replaces: the main key, or without one the oldest key
        of a member without an identity. It is revoked only if no such key is left.
        """
        if (main := await self.key_of(customer, MAIN)) or customer.is_managed:
            return main
        keys = [key for key in await self.all_keys(customer) if not (key.identity or key.parent)]
        return min(keys, key=lambda key: key.revoked_at > 0, default=None)

    async def replace_key(self, customer: Customer, ends: Ends = Ends.CHILDREN) -> tuple[str, str]:
        """Gives a customer a new main API key with the same budget and terms, also after a
        revocation. Returns its name and its secret.
        """
        key = await self.first_key(customer)
        if key and not key.revoked_at:
            if not customer.is_managed or await self._is_active(customer, key.spend_key):
                return key.name, await to_thread(self.rotate_key, key, None, ends)
            await to_thread(self.keys.revoke, key.name)  # a thief or a restore has disabled it
        if key and not key.identity:
            new = NewMember("", name=key.name)
        else:
            is_taken = await to_thread(self.keys.select, name=customer.name, revoked_at=0)
            new = NewMember(MAIN, name="" if is_taken else customer.name, is_lead=True)
        (made,) = await self.add(customer, [new])
        if key and ends is Ends.MADE_KEYS:
            await to_thread(self.keys.end_made_with, key)
        return made

    async def withdraw(
        self, customer: Customer, kind: str, debit_id: str, amount: int | None = None
    ) -> Debit:
        """Takes back a customer's credit with its OWNER key: see `Debits.take`."""
        owner = await self.owner(customer)
        return await self.debits.take(customer.account, owner, kind, debit_id, amount)

    async def unsettled(self, customer: Customer) -> list[Rejected]:
        """Returns what is open between a customer and the gateway, each with its cure."""
        row, amount, found = await self.account(customer), self.amounts.format, []
        if row and row.balance < 0:
            found.append(self._debt_error(row))
        if owed := sum(each.rest for each in await self.claims(customer) or ()):
            found.append(
                Rejected(
                    "It owes %(amount)s in open claims. Have them paid or waived first.",
                    amount=amount(owed),
                )
            )
        unpaid = await to_thread(Payments(self.database).unpaid, customer.account)
        if paid := sum(each.amount for each in unpaid if each.failure != CANCELLED):
            found.append(
                Rejected(
                    "It has paid %(amount)s that is not credited yet. Complete or cancel those "
                    "top-ups first.",
                    amount=amount(paid),
                )
            )
        if count := await self._count_open_disputes(customer):
            found.append(
                Rejected("Its open disputes need an answer first: %(count)s.", count=count)
            )
        return found

    async def _count_open_disputes(self, customer: Customer) -> int:
        for reader in await self.readers(customer):
            with suppress(AccessDenied):
                rows, now_ns = await self.client.disputes(signer=reader), self.client.now_ns()
                return sum(x.is_open_at(now_ns) and x.payer_account == customer.id for x in rows)
        return 0

    def _debt_error(self, row: AccountRow) -> Rejected:
        return Rejected(
            "It owes %(amount)s. Once it has paid, add that amount as credit.",
            amount=self.amounts.format(-row.balance),
        )

    async def close(self, customer: Customer) -> Customer:
        """Revokes all of a customer's API keys. For a managed customer, it also returns the unused
        credit and closes the account, permanently, unless anything is `unsettled`. It is safe to
        repeat.
        """
        state = CLOSING if customer.is_managed else CLOSED
        if customer.is_managed and await self.account(customer) is None:
            raise Rejected("The gateway's OWNER key no longer controls this account.")
        if customer.is_managed and customer.is_open and (open_ := await self.unsettled(customer)):
            raise open_[0]
        customer = await to_thread(key_changes.set_customer_state, self.database, customer, state)
        if customer.state == CLOSED:
            return customer
        owner = await self.owner(customer)
        await self.debits.complete_all(customer.account, owner)
        row = await self.account(customer)
        if row and row.debits_pending:
            raise Rejected("Its keys are revoked, but calls are running. Close it again later.")
        disputes, now_ns = await self.client.disputes(signer=owner), self.client.now_ns()
        if any(each.is_open_at(now_ns) for each in disputes):  # a closed account gets no refund
            raise Rejected("Its keys are revoked. Answer its open disputes, and close it again.")
        if row and row.balance < 0:  # a running call has used its credit limit
            raise self._debt_error(row)
        if row and row.credits_posted > row.debits_posted:
            debit_id = f"{CLOSING_PREFIX}{row.credits_posted}-{row.debits_posted}"
            while not (await self.withdraw(customer, RETURN, debit_id)).amount:
                debit_id += "-again"  # a restore has left this debit as a shortfall
        if row and AccountFlags.CLOSED not in row.flags:
            await self.client.accounts.close(customer.id, signer=owner)
        return await to_thread(key_changes.set_customer_state, self.database, customer, CLOSED)

    async def request_takeover(self, customer: Customer, code: str) -> None:
        """Stores the result of `takeover_code` for the seller's approval."""
        code = self._read_code(customer, code).hex()
        await to_thread(
            customers.update, self.database, customer, "takeover_requested", takeover=code
        )

    async def decline_takeover(self, customer: Customer) -> None:
        await to_thread(customers.update, self.database, customer, "takeover_declined", takeover="")

    async def approve_takeover(self, customer: Customer, code: str) -> Customer:
        """Makes the key in a code the customer's only OWNER key. Its API keys keep working."""
        consent, owner = self._read_code(customer, code), await self.owner(customer)
        key = consent[:32]
        with suppress(KeyRefused, UnknownKey, AccessDenied):  # an earlier attempt may have done it
            await self.debits.complete_all(customer.account, owner)
            added = key_records.add_key(consent, owner.principal, Scope.OWNER)
            await budgets.send(
                self.client,
                owner,
                [added, key_records.revoke_key(owner.public_key, owner.principal)],
            )
            return await to_thread(members.release, self.database, customer, key.hex())
        for member in await to_thread(members.with_spend_keys, self.database, customer.account):
            with suppress(AccessDenied):
                reader = members.signer_of(customer, member.seed)
                (row,) = await self.client.rows.get(KeyRow, [key], signer=reader)
                if row and (row.scope, row.status) == (Scope.OWNER, KeyStatus.ACTIVE):
                    return await to_thread(members.release, self.database, customer, key.hex())
        raise Rejected("Another key has already taken over this account.", "code")

    async def _is_active(self, customer: Customer, key: str) -> bool:
        owner = await self.owner(customer)
        try:
            (row,) = await self.client.rows.get(
                KeyRow, [bytes.fromhex(key)], signer=owner, deadline_s=limits.PROBE_DEADLINE_S
            )
        except TallystickError:  # replacing a leaked secret must work without the ledger
            return True
        return row is not None and row.status is KeyStatus.ACTIVE

    def _read_code(self, customer: Customer, code: str) -> bytes:
        customers.require_open(customer)
        code, principal = "".join(code.lower().split()), bytes.fromhex(customer.principal)
        if customer.is_managed and re.fullmatch("[0-9a-f]{192}", code):
            consent = bytes.fromhex(code)
            if key_records.is_consent(consent, self.client.ledger_id, PrincipalId(principal)):
                return consent
        raise Rejected("This is not a takeover code for this account.", "code")

    def registrar(self) -> Signer:
        if self.settings.register_key is None:
            raise Rejected("Adding customers needs register_key in the gateway's settings.")
        return load_signer(self.settings.file(self.settings.register_key), self.client.genesis)

    async def _zone(self, wanted: str) -> str:
        zone = wanted or (self.settings.console.time_zone if self.settings.console else UTC)
        if await budgets.is_published(self.client, zone):
            return zone
        if wanted:
            raise Rejected(
                "The ledger has no time zone %(zone)s. An operator adds it with `tallystick zone "
                "publish`.",
                "zone",
                zone=wanted[:64],
            )
        return UTC


def takeover_code(key: SigningKey, ledger: LedgerId, principal: PrincipalId) -> str:
    """Returns a public key with its consent to become a principal's key. It is not secret."""
    return key_records.consent(key, ledger, principal).hex()
