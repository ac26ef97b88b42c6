"""Who pays for a call, who is paid, and how much that payer can still spend."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Flag, auto
from typing import Final

from tallystick import (
    AccountId,
    AccountRow,
    AsyncClient,
    LimitExceeded,
    LimitOf,
    LimitRow,
    LimitTarget,
    LimitWindow,
    MandateId,
    MandateRow,
    PrincipalId,
    Signer,
    TallystickError,
)
from tallystick_gateway import limits

ANONYMOUS: Final = PrincipalId(bytes(16))  # an x402 caller that has not named its principal
UNLIMITED: Final = 1 << 126  # a limit of this amount only keeps counting what is spent
_THIS_KEY: Final = "this API key"


class ProviderState(Flag):
    """Why a provider does not sell. Several reasons can apply at once."""

    SELLING = 0
    FROZEN = auto()  # its account could not be paid at the last check
    SUSPENDED = auto()  # its arrears exceed the hub's threshold
    PAUSED = auto()  # by the hub
    REMOVED = auto()
    KEY_REVOKED = auto()  # so only the provider can end its holds
    OVERCHARGED = auto()  # it has itself captured more than a call cost


@dataclass(eq=False, slots=True)
class Payee:
    """A provider's account, with its METER key. `is_own` for the gateway's own provider."""

    account: AccountId
    signer: Signer
    is_own: bool = True
    state: ProviderState = ProviderState.SELLING

    @property
    def is_key_revoked(self) -> bool:
        return ProviderState.KEY_REVOKED in self.state

    def mark(self, reason: ProviderState, *, applies: bool) -> None:
        self.state = self.state | reason if applies else self.state & ~reason


@dataclass(frozen=True, slots=True)
class Payer:
    """The customer that pays for a call.

    Attributes:
        account: The account that pays.
        principal: Its owner.
        signer: A SPEND key of that principal; None if a mandate authorizes the holds.
        mandate: That mandate. With neither, the customer signed the hold itself (x402), and the
            gateway cannot extend it.
        discount: The discount on the prices of routes, in basis points.
        mandates: The mandates to a hub's other providers, each after that provider's principal.
        tag: The `end_user` of its holds, which identifies the API key.
        budget_level: The number of delegations from `signer` up to the key that has its budget.
    """

    account: AccountId
    principal: PrincipalId
    signer: Signer | None = None
    mandate: MandateId | None = None
    discount: int = 0
    mandates: tuple[tuple[PrincipalId, MandateId], ...] = ()
    tag: bytes = field(default=bytes(16), compare=False)
    budget_level: int = field(default=0, compare=False)

    @property
    def spend_key(self) -> bytes | None:
        return self.signer.public_key if self.signer else None

    def mandate_to(self, payee: Payee) -> MandateId | None:
        if payee.is_own and self.mandate:
            return self.mandate
        return next((each for to, each in self.mandates if to == payee.signer.principal), None)

    def under(self, mandate: MandateId, payee: Payee) -> "Payer":
        """Returns this payer with another mandate in place of the one to a provider."""
        if payee.is_own and self.mandate:
            return replace(self, mandate=mandate)
        mandates = dict(self.mandates) | {payee.signer.principal: mandate}
        return replace(self, mandates=tuple(mandates.items()))


@dataclass(frozen=True, slots=True)
class SpendableAmount:
    """The largest amount that a payer's next hold can reserve, in minor units.

    `after_holds` is the same once the payer's running calls have released their holds. `source`
    names the bound for a message, such as "The available balance", and `rests` has all bounds by
    their names.
    """

    amount: int
    after_holds: int
    source: str
    rests: Mapping[str, int]
    budget_level: int = 0

    def rest(self, *, of_key: bool) -> int:
        """Returns the lowest bound of this API key alone, or else of those that keys share."""
        rests = (rest for name, rest in self.rests.items() if (_THIS_KEY in name) == of_key)
        return min(rests, default=UNLIMITED)

    def refused_by(self, error: TallystickError) -> tuple[str, int]:
        """Returns the name and the rest of the bound that caused an error. Another can be lower at
        the moment, because of running calls.
        """
        source = self.source
        if isinstance(error, LimitExceeded):
            is_teams = error.above > self.budget_level
            source = _rest_of("team" if is_teams else error.scope.name.lower(), error.window)
        return (source, self.rests[source]) if source in self.rests else (self.source, self.amount)


async def read_allowance(
    client: AsyncClient, payer: Payer, payee: Payee, held: int, held_by_key: int
) -> SpendableAmount | None:
    """Returns the most that a payer can reserve, based on the balance, limits or mandate that the
    gateway can read. Returns None if none is readable.

    A SPEND key reads the balance and the limits. Under a mandate, only the mandate is readable.
    `held` is what the payer's account has on hold for running calls, and `held_by_key` the part
    that its SPEND key has signed.
    """
    deadline_s = limits.PROBE_DEADLINE_S
    bounds: list[tuple[int, int, str]] = []
    try:
        if payer.signer is None:
            if row := await read_mandate(client, payer, payee):
                rest = row.cap - row.used
                bounds.append((rest, rest + held, "The rest of the mandate"))
                bounds.append((row.cap_each, row.cap_each, "The mandate's cap per call"))
        elif account := await client.accounts.get(
            payer.account, signer=payer.signer, deadline_s=deadline_s
        ):
            total = account.available + account.debits_pending
            bounds.append((account.available, total, "The available balance"))
            rows = await read_limits(client, payer.signer, account, [payee], payer.budget_level)
            for limit, whose in rows.items():
                rest = limit.amount - limit.used_at(client.now_ns())
                later = min(limit.amount, rest + (held_by_key if whose == "key" else held))
                bounds.append((rest, later, _rest_of(whose, limit.window)))
    except TallystickError:
        return None
    if not bounds:
        return None
    amount, _, source = min(bounds)
    after_holds = min(later for _, later, _ in bounds)
    rests = {name: max(0, rest) for rest, _, name in sorted(bounds, reverse=True)}
    return SpendableAmount(max(0, amount), max(0, after_holds), source, rests, payer.budget_level)


async def read_mandate(client: AsyncClient, payer: Payer, payee: Payee) -> MandateRow | None:
    if (mandate := payer.mandate_to(payee)) is None:
        return None
    (row,) = await client.rows.get(
        MandateRow, [mandate], signer=payee.signer, deadline_s=limits.PROBE_DEADLINE_S
    )
    return row


async def read_limits(
    client: AsyncClient,
    spender: Signer,
    account: AccountRow,
    payees: Iterable[Payee],
    budget_level: int = 0,
) -> dict[LimitRow, str]:
    """Returns the limits that apply when a SPEND key pays these providers from an account. Each is
    that of the `key`, `team`, `account`, `principal` or `payee`.
    """
    subjects = {
        LimitOf.account(account.account).subject,
        LimitOf.principal(account.owner).subject,
        *(LimitOf.payee(account.account, each.account).subject for each in payees),
    }
    rows = await client.limits.of_key(signer=spender, deadline_s=limits.PROBE_DEADLINE_S)
    return {
        row: "team" if above > budget_level else row.target.name.lower()
        for row, above in rows.items()
        if row.unit == account.unit
        and row.amount < UNLIMITED
        and (row.target is LimitTarget.KEY or row.subject in subjects)
    }


def _rest_of(whose: str, window: LimitWindow) -> str:
    period = {LimitWindow.DAY: "daily ", LimitWindow.MONTH: "monthly ", LimitWindow.TOTAL: "total "}
    owner = _THIS_KEY if whose == "key" else f"the {whose}"
    return f"The rest of {owner}'s {period.get(window, '')}limit"
