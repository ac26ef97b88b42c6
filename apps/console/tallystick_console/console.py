"""What the pages of a gateway's console read: its database, the ledger and the projection."""

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Iterable
from dataclasses import dataclass
from functools import cache, cached_property
from typing import TYPE_CHECKING, Any, Final, TypeVar

from tallystick import (
    AccessDenied,
    AccountId,
    AsyncClient,
    CardId,
    Client,
    NameId,
    Signer,
)
from tallystick.statements import reports
from tallystick.statements.cache.sqlite_projection import Followed
from tallystick.statements.commission import FEE_MODEL, fee_rate
from tallystick.statements.internal import Retention, SlimProjection
from tallystick_console import limits
from tallystick_console.reports.balances import Balances
from tallystick_console.reports.own_accounts import OwnAccounts
from tallystick_console.reports.period_balances import BalanceReader, Counterparties
from tallystick_console.reports.projection_sync import ProjectionSync
from tallystick_console.web.site import PageRequest, Viewer
from tallystick_gateway import settings as gateway_settings
from tallystick_gateway.api_keys import ApiKey, ApiKeys, hash_of
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.customers.idle_people import paused_members
from tallystick_gateway.customers.lookup import MAIN, Ends, Lookup
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.facts.lookup import FactLookup
from tallystick_gateway.selling.models import OwnModels
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import debits
from tallystick_gateway.store.logins import Login, Role
from tallystick_gateway.store.lost_calls import LostCall, save_lost_calls
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.providers import JoinedProvider, ProviderStore
from tallystick_gateway.top_up import TopUps

if TYPE_CHECKING:
    from tallystick_console.web.oidc import IdentityProvider

_LOG: Final = logging.getLogger("tallystick.console")
_T = TypeVar("_T")
_SHORT_ID_BYTES: Final = 6


@dataclass(frozen=True, slots=True)
class ProviderInfo:
    """A provider with its METER key. `member` is None for the gateway's own."""

    name: str
    payee: Payee
    member: JoinedProvider | None = None


class ConsoleContext:
    """Create it on the event loop, and use it from other threads. All methods block.

    `ledger` and `async_ledger` sign with the gateway's own key by default.
    """

    def __init__(
        self, settings: Settings, keys: ApiKeys, ledger: Client, async_ledger: AsyncClient
    ) -> None:
        self.settings = settings
        self.lookup = Lookup(keys)
        self.database = keys.database
        self.ledger = ledger
        self.async_ledger = async_ledger
        # The settings may have only its name.
        self.account = AccountId(bytes.fromhex(self.database.bound_account() or ""))
        self.exponent = len(str(async_ledger.read_amount(f"1 {settings.unit}"))) - 1
        self.top_ups = TopUps(async_ledger, self.database, settings) if settings.top_up else None
        own, genesis = settings.console or gateway_settings.Console(), ledger.genesis
        kept = Retention(
            own.keep_days, own.time_zone, genesis.hold_retention_ns if genesis else None
        )
        self.follower = ProjectionSync(
            ledger, settings.directory, self._signers, self._save_lost_calls, kept
        )
        self.own_accounts = OwnAccounts(ledger, self.follower)
        self.balances = Balances(self.lookup, async_ledger, self.follower)
        self.customers = Customers(async_ledger, keys, settings)
        self.facts = FactLookup(async_ledger.now_ns)
        self.models = OwnModels(ledger, self.database, settings)
        self._loop = asyncio.get_running_loop()
        self._providers: tuple[object, dict[AccountId, ProviderInfo]] = (-1, {})
        self._names: dict[bytes, str] = {b"": ""}
        self._rates: dict[CardId, int] = {}

    @cached_property
    def identity_provider(self) -> "IdentityProvider | None":
        if not (self.settings.console and self.settings.console.oidc):
            return None
        from tallystick_console.web import oidc  # noqa: PLC0415 - Authlib takes time and memory

        return oidc.IdentityProvider(self.settings.console.oidc)

    def run(self, work: Coroutine[Any, Any, _T]) -> _T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def providers(self) -> dict[AccountId, ProviderInfo]:
        """Returns all providers by account, including removed ones. Their `totals` may be old."""
        revision = ProviderStore(self.database).revision()
        if revision != self._providers[0]:
            own = ProviderInfo(self.settings.name, Payee(self.account, self.ledger.signer))
            found = {self.account: own}
            for member in ProviderStore(self.database).all():
                file = member.file
                payee = Payee(file.account_id, file.signer(file.meter_key), is_own=False)
                found[payee.account] = ProviderInfo(file.name, payee, member)
            self._providers = revision, found
        return self._providers[1]

    def visible_providers(self, viewer: Viewer) -> dict[AccountId, ProviderInfo]:
        """Returns the providers whose sales a viewer may see, or may have paid."""
        providers = self.providers().items()
        return {account: x for account, x in providers if viewer.account in {None, account}}

    def has_left(self, provider: ProviderInfo) -> bool:
        """Whether a provider has revoked the key with which the hub reads and refunds its calls."""
        if provider.member is None:
            return False
        try:
            self.ledger.accounts.get(provider.payee.account, signer=provider.payee.signer)
        except AccessDenied:
            return True
        return False

    def identify(self, login: Login) -> Viewer | None:
        """Returns who a session belongs to; None once its key or its provider is gone."""
        if login.role is Role.CUSTOMER:
            return self._identify_customer(login)
        if login.role is Role.PROVIDER:
            account = AccountId(bytes.fromhex(login.subject)) if login.subject else self.account
            provider = self.providers().get(account)
            if provider is None or (provider.member and provider.member.is_removed):
                return None
            if provider.member is None and self.settings.commission is not None:
                return None  # see `staff_login`
            return Viewer(login, provider.name, account=account)
        return Viewer(login) if login.role in {Role.SELLER, Role.OPERATOR} else None

    def _identify_customer(self, login: Login) -> Viewer | None:
        found = self.lookup.valid_key(login.subject)
        if found is None:
            return None
        key = found[0]
        if paused_members(self.database, self.settings, member_id=key.member_id):
            return None
        team = self.lookup.customer(key.account) if key.member == MAIN else None
        return Viewer(login, team.title if team else label_of(key), *found)

    def own_keys(self, viewer: Viewer) -> dict[bytes, ApiKey]:
        """Returns a customer's API key and its children, by the tags of their calls."""
        keys = self.lookup.family_of(viewer.key) if viewer.key else {}
        return {bytes.fromhex(tag): key for tag, key in keys.items()}

    def key_names(
        self, viewer: Viewer, accounts: Iterable[bytes], tags: Iterable[bytes]
    ) -> dict[bytes, str]:
        """Returns the names of the API keys in a viewer's charges. A provider learns none."""
        return {} if viewer.role is Role.PROVIDER else self.lookup.key_names(accounts, tags)

    def rotate(self, visit: PageRequest, key: ApiKey, ends: Ends) -> str:
        """Replaces an API key's secret. Of its logins, only the visitor's stays."""
        with self.database.change(is_bulk=ends is Ends.MADE_KEYS):
            secret = self.customers.rotate_key(key, by=visit.who.actor, ends=ends)
            if visit.who.login.subject == key.hash:
                visit.site.logins.move(visit.session, hash_of(secret))
        return secret

    def names(self, ids: Iterable[bytes | None]) -> Callable[[bytes | None], str]:
        """Returns a function for the texts of these models, meters and regions.

        It raises if the ledger is unreachable, because names decide what a sum counts.
        """
        if len(self._names) > limits.MAX_CACHED_NAMES:
            self._names = {b"": ""}
        known = self._names
        if missing := {NameId(each) for each in ids if each and each not in known}:
            known |= {x.id: x.text for x in self.ledger.names.get(missing).values()}
        return lambda each: known.get(each or b"", short_id(each or b""))

    def customer_names(self, viewer: Viewer, accounts: Collection[bytes]) -> dict[bytes, str]:
        """Returns the names of accounts. Only the seller learns more than their ids."""
        found = {each: short_id(each) for each in accounts}
        if viewer.role is Role.SELLER:
            found |= {x: each.name for x, each in self.providers().items() if x in found}
            found |= self.lookup.customer_names(accounts)
        return found

    def balance_reader(self, sales: reports.Selection) -> BalanceReader:
        floats = Payments(self.database).floats_of(sales.customers or ())
        if self.settings.top_up:  # a restored database may lack its payments
            floats.add(self.settings.top_up.account)
        taken = debits.of_accounts(self.database, sales.customers or ())
        known = Counterparties(
            floats,
            {(bytes.fromhex(each.account), each.key): each.sequence for each in taken},
            # A later customer must not change a closed month.
            cache(lambda account: bool(self.lookup.with_keys_before([account], sales.to_ns))),
        )
        return BalanceReader(self.ledger, self.follower, sales, known)

    def commission_rate(self, provider: ProviderInfo) -> int:
        """Returns the commission that a provider has agreed to, in millionths."""
        card = provider.member and provider.member.file.fee_card_id
        if card and card not in self._rates and (listed := self.ledger.cards.read(card)):
            self._rates[card] = fee_rate(listed) or 0
        return self._rates.get(card, 0) if card else 0

    def overpaid_commission(self, member: JoinedProvider) -> int:
        """Returns the commission that the hub has collected on sales that were then refunded."""
        rate = self.commission_rate(self.providers()[member.file.account_id])
        return max(0, -member.totals.due(rate))

    def _save_lost_calls(self, projection: SlimProjection, state: Followed, from_ns: int) -> None:
        """Saves an account's cached calls from `from_ns` on, with their names."""
        from_ns = max(from_ns, projection.kept(state.account).charges_from_ns)
        account, size, before = state.account, limits.EXPORT_PAGE_ROWS, None
        selection = reports.Selection([account], from_ns, state.resume_ns)
        provider, seller = self.providers()[account].name, Viewer(Login(Role.SELLER))
        while found := reports.charges(projection, selection, before=before, limit=size):
            name = self.names(each for x in found for each in (x.model, *x.total.used))
            customers = self.customer_names(seller, {each.customer for each in found})
            before = found[-1].sequence
            holds = projection.holds(account, before, found[0].sequence)
            calls = [
                LostCall(
                    each.timestamp_ns,
                    each.sequence,
                    holds[each.sequence].hex(),
                    provider,
                    customers[each.customer],
                    each.customer.hex(),
                    each.end_user.hex(),
                    name(each.model),
                    {name(meter): count for meter, count in each.total.used.items()},
                    each.total.charged - each.total.given_back,
                )
                for each in found
                if (account, name(each.model)) != (self.account, FEE_MODEL)  # it is collected again
            ]
            if calls:
                save_lost_calls(self.database, calls)
                advice = "List them with `tallystick console lost-calls`."
                _LOG.error("A restore lost %d calls of %s. %s", len(calls), provider, advice)

    def _signers(self) -> dict[AccountId, Signer]:
        return {account: each.payee.signer for account, each in self.providers().items()}


def label_of(key: ApiKey) -> str:
    return key.label or (key.member != MAIN and key.member) or key.name


def short_id(value: bytes) -> str:
    return value[:_SHORT_ID_BYTES].hex()
