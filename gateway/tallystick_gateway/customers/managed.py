"""What a seller does to a customer, from adding it to closing it. Moving its money needs its OWNER
key, which the gateway has if the customer is managed.
"""

import hashlib
import json
import re
import unicodedata
from asyncio import to_thread
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from tallystick import (
    AccessDenied,
    AccountFlags,
    AccountRow,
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
from tallystick.building import _key_records as key_records
from tallystick.environment import MACHINE
from tallystick.profile import load_signer
from tallystick.texts.address_book import require_name
from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.customers import budgets, custody
from tallystick_gateway.customers.budgets import UTC, Budget, Limits
from tallystick_gateway.customers.teams import NewMember, Teams, clean, new_key, new_member
from tallystick_gateway.errors import Rejected
from tallystick_gateway.store import customers, members
from tallystick_gateway.store.api_keys import MAIN, Restrictions
from tallystick_gateway.store.customers import CLOSED, CLOSING, PAUSED, Customer
from tallystick_gateway.store.debits import RETURN, Debit
from tallystick_gateway.top_up.debits import Debits
from tallystick_gateway.top_up.service import open_debits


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
        restrictions: Those of its main API key, which its members inherit.
    """

    name: str
    display_name: str = ""
    contact: str = ""
    limit: Budget = field(default_factory=dict)
    zone: str = ""
    restrictions: Restrictions = field(default_factory=Restrictions)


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
        """Registers a customer with an account, and returns it with its main API key.

        It is managed, unless `hand_over` takes its OWNER key. `registrar` defaults to the setting
        `register_key`. After an error, call this again: nobody knows the account that is left.
        `on_create` runs in the transaction that stores the customer.
        """
        client, registrar = self.client, registrar or self.registrar()
        name, shown = split_name(details.name, details.display_name)
        contact = clean_contact(details.contact)
        await to_thread(customers.require_free, self.keys, name)
        unit, zone = await self.unit(), await self._zone(details.zone)
        if hand_over:
            key = SigningKey(MACHINE.random_bytes(32))
            owner = Signer(key, (await client.principals.register(key, signer=registrar)).id)
        else:
            owner = await custody.register(client, self.database, registrar)
        draft, team_key = client.draft(owner), SigningKey(MACHINE.random_bytes(32))
        account = draft.add_creating(key_records.open_account(unit))
        customer = Customer(
            *(account.hex(), owner.principal.hex(), name, shown, contact),
            is_managed=not hand_over,
            team_key=team_key.public_key.hex(),
            zone=zone,
        )
        member = new_member(customer, MAIN)
        spender = SigningKey(member.seed)
        for record in (
            budgets.add_key(client, owner, team_key),
            *budgets.limit_records(client, customer.team_key, unit, zone, details.limit, ()),
            budgets.add_key(client, owner, spender),
            key_records.delegate(spender.public_key, team_key.public_key),
        ):
            draft.add(record)
        (await client.submit(draft.seal(atomic=True), signer=owner)).require_ok()
        if hand_over:
            hand_over(KeyFile(owner.key, owner.principal, name))
        main = NewMember(MAIN, name=name, restrictions=details.restrictions, is_lead=True)
        row = member, new_key(customer, main, None), budgets.describe(self.amounts, details.limit)
        kept = None if hand_over else owner.key

        def store() -> str:
            with self.database.change(is_bulk=True):
                made = members.issue(self.keys, customer, [row], is_new_customer=True, owner=kept)
                on_create(customer)
            return made[0]

        return customer, await to_thread(store)

    async def account(self, customer: Customer) -> AccountRow | None:
        """Returns a customer's account, if the gateway has a key that can read it."""
        for reader in await self.readers(customer):
            with suppress(AccessDenied):
                return await self.client.accounts.get(customer.id, signer=reader)
        return None

    async def describe(self, customer: Customer) -> Json:
        """Returns a customer with its members, as the admin API and the commands show it."""
        row, state, now_ns = (
            await self.account(customer),
            await self.state(customer),
            self.client.now_ns(),
        )
        decimal, default = self.amounts.decimal, json.loads(customer.default_budget or "{}")

        def budget(rows: Limits) -> Json:
            return {
                name: {"amount": decimal(x.amount), "used": decimal(x.used_at(now_ns))}
                for name, x in rows.items()
            }

        return customer.describe() | {
            "available": decimal(row.available) if row else None,
            "held": decimal(row.debits_pending) if row else None,
            "unit": self.settings.unit,
            "zone": customer.zone,
            "takeover": customer.takeover or None,
            "limit": budget(state.limit),
            "default_budget": budgets.describe(self.amounts, default),
            "members": [
                {
                    "member": x,
                    "name": key.name,
                    "label": key.label,
                    "budget": budget(state.budgets[x]),
                }
                for x, key in state.keys.items()
                if not key.revoked_at
            ],
        }

    def checked_names(
        self, customer: Customer, display_name: str | None, contact: str | None
    ) -> dict[str, str]:
        shown = customer.display_name if display_name is None else display_name
        return {
            "display_name": clean(shown, "display_name", limits.MAX_NAME_CHARACTERS),
            "contact": clean_contact(customer.contact if contact is None else contact),
        }

    async def rename(
        self, customer: Customer, display_name: str | None, contact: str | None
    ) -> Customer:
        """Changes a customer's display name and contact. None leaves one as it is."""
        values = self.checked_names(customer, display_name, contact)
        return await to_thread(customers.update, self.database, customer, "changed", **values)

    async def pause(self, customer: Customer, *, is_paused: bool = True) -> Customer:
        """Refuses new calls with all of a customer's keys, or allows them again."""
        return await to_thread(customers.set_state, self.keys, customer, PAUSED * is_paused)

    async def replace_key(self, customer: Customer) -> tuple[str, str]:
        """Gives a customer a new main API key, also after a revocation. Returns its name and its
        secret.
        """
        key = await self.key_of(customer, MAIN)
        if key is None and not customer.is_managed:
            own = await to_thread(self.keys.select, account=customer.account, parent="", member="")
            key = next((each for each in own if not each.revoked_at), None)
        if key and not key.revoked_at:
            if not customer.is_managed or await self._is_active(customer, key.spend_key):
                return key.name, await to_thread(self.keys.rotate, key.name)
            await self.remove(customer, MAIN)  # a thief or a restore has left it unable to pay
        is_taken = await to_thread(self.keys.select, name=customer.name, revoked_at=0)
        rows = (await self.state(customer)).budgets.get(MAIN, {})
        budget = {name: row.amount for name, row in rows.items()}
        main = NewMember(MAIN, budget, "" if is_taken else customer.name, is_lead=True)
        return (await self.add(customer, [main]))[0]

    async def withdraw(
        self, customer: Customer, kind: str, debit_id: str, amount: int | None = None
    ) -> Debit:
        """Takes back a customer's credit with its OWNER key: see `Debits.take`."""
        owner = await self.owner(customer)
        return await self.debits.take(customer.account, owner, kind, debit_id, amount)

    async def close(self, customer: Customer) -> Customer:
        """Revokes all of a customer's API keys. For a managed customer, it also returns the unused
        credit and closes the account, permanently. It is safe to repeat.
        """
        state = CLOSING if customer.is_managed else CLOSED
        if customer.is_managed and await self.account(customer) is None:
            raise Rejected("The gateway's OWNER key no longer controls this account.")
        customer = await to_thread(customers.set_state, self.keys, customer, state)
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
        if row and row.credits_posted > row.debits_posted:
            await self.withdraw(customer, RETURN, f"close-{row.credits_posted}-{row.debits_posted}")
        if row and AccountFlags.CLOSED not in row.flags:
            await self.client.accounts.close(customer.id, signer=owner)
        return await to_thread(customers.set_state, self.keys, customer, CLOSED)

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
        for member in (await to_thread(members.of_team, self.database, customer.account)).values():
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


def split_name(text: str, display_name: str = "") -> tuple[str, str]:
    """Returns a customer's name and display name, such as `acme-gmbh` and `Acme GmbH`."""
    shown = clean(display_name, "display_name", limits.MAX_NAME_CHARACTERS)
    text = clean(text, "name", limits.MAX_NAME_CHARACTERS)
    if not text:
        raise Rejected("A customer needs a name.", "name")
    with suppress(InvalidArgument):
        return require_name(text), shown
    plain = "".join(x for x in unicodedata.normalize("NFKD", text) if not unicodedata.combining(x))
    with suppress(InvalidArgument):
        if plain.isascii():
            return require_name("-".join(re.findall("[a-z0-9]+", plain.lower()))), shown or text
    return f"customer-{hashlib.sha256(text.encode()).hexdigest()[:8]}", shown or text


def clean_contact(text: str) -> str:
    return clean(text, "contact", limits.MAX_IDENTITY_CHARACTERS)


def takeover_code(key: SigningKey, ledger: LedgerId, principal: PrincipalId) -> str:
    """Returns a public key with its consent to become a principal's key. It is not secret."""
    return key_records.consent(key, ledger, principal).hex()
