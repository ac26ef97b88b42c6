"""The providers of a running gateway. Its own account and keys are the first one."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Self

from tallystick import AccountId, AsyncClient, InvalidArgument, UnitId, read_key_file
from tallystick_gateway.billing.payer import Payee, ProviderState
from tallystick_gateway.billing.pricing import QuoteSigner, RateCards
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.providers import JoinedProvider


@dataclass(eq=False, slots=True)
class Provider:
    """A provider of a running gateway.

    Attributes:
        name: Its name for clients.
        payee: Its account, METER key and state.
        cards: Its published prices.
        quotes: Signs the prices of routes; None if the gateway has no PRICE key of it.
        member: What the database says about it; None for the gateway's own provider.
    """

    name: str
    payee: Payee
    cards: RateCards
    quotes: QuoteSigner | None = None
    member: JoinedProvider | None = None

    @property
    def is_selling(self) -> bool:
        return self.payee.state is ProviderState.SELLING

    @property
    def is_suspended(self) -> bool:
        return ProviderState.SUSPENDED in self.payee.state

    @property
    def is_removed(self) -> bool:
        return ProviderState.REMOVED in self.payee.state


class ProviderRegistry:
    """All providers, including removed ones, whose holds and calls may still have to be read."""

    def __init__(self, client: AsyncClient, own: Provider, unit: UnitId, symbol: str) -> None:
        self.own = own
        self.unit = unit
        self.by_account: dict[AccountId, Provider] = {own.payee.account: own}
        self._client = client
        self._symbol = symbol

    @classmethod
    async def open(cls, client: AsyncClient, settings: Settings) -> Self:
        """Returns a registry with only the gateway's own provider."""
        row = await client.accounts.get(settings.account)
        if row is None or row.owner != client.principal:
            raise ConfigurationError(
                f"The key {settings.key} does not belong to the owner of {settings.account}.",
                advice="Run `tallystick gateway init`, which creates an account and a key for it.",
            )
        try:
            client.write_amount(0, row.unit)
        except InvalidArgument:  # the address book lacks the unit
            await client.units.load(row.unit)
        cards = RateCards(client, client.principal, row.unit)
        own = Provider(settings.name, Payee(row.account, client.signer), cards)
        if (key := settings.price_key) and (settings.quoted_names or settings.file(key).exists()):
            signer = read_key_file(settings.file(key)).signer(client.principal)
            own.quotes = QuoteSigner(client, signer, row.unit, settings.unit)
        return cls(client, own, row.unit, settings.unit)

    def __iter__(self) -> Iterator[Provider]:
        return iter([*self.by_account.values()])  # a copy: scrapes come from another thread

    @property
    def payees(self) -> list[Payee]:
        return [each.payee for each in self]

    def find_payee(self, account: AccountId) -> Payee | None:
        provider = self.by_account.get(account)
        return provider.payee if provider else None

    def is_suspended(self, name: str) -> bool:
        return any(x.name == name and x.is_suspended and not x.is_removed for x in self)

    def update(self, members: Sequence[JoinedProvider]) -> list[Provider]:
        """Applies what the database says, and returns the providers that are not removed."""
        return [self.own, *(x for x in map(self._update, members) if not x.is_removed)]

    def _update(self, member: JoinedProvider) -> Provider:
        file, client = member.file, self._client
        signer, provider = file.signer(file.meter_key), self.by_account.get(file.account_id)
        if provider is None:
            cards = RateCards(client, signer.principal, self.unit)
            provider = Provider(file.name, Payee(file.account_id, signer, is_own=False), cards)
            self.by_account[file.account_id] = provider
        payee, before = provider.payee, provider.member and provider.member.file
        if provider.is_removed and not member.is_removed:  # added again
            payee.state &= ~(ProviderState.KEY_REVOKED | ProviderState.OVERCHARGED)
        if before and before.meter_key != file.meter_key:
            payee.signer, payee.state = signer, payee.state & ~ProviderState.KEY_REVOKED
        if file.price_key and file.price_key != (before and before.price_key):
            provider.quotes = QuoteSigner(
                client, file.signer(file.price_key), self.unit, self._symbol
            )
        payee.mark(ProviderState.REMOVED, applies=member.is_removed)
        payee.mark(ProviderState.SUSPENDED, applies=member.is_suspended)
        payee.mark(
            ProviderState.PAUSED, applies=bool(member.terms and member.terms.get("is_paused"))
        )
        provider.name, provider.member = file.name, member
        return provider
