"""Finds out why payments are not credited, and how much the float needs."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick import AccessDenied, AsyncClient, ConfigurationError, LimitRow, PrincipalId
from tallystick.profile import find_profile, load_signer
from tallystick.texts.address_book import load_book
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import read_limits
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.codes import CODE_SOURCE
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import DUPLICATE, HELD, NO_ACCOUNT, Credit, Payments

_REFILL_DAYS: Final = 10  # so that the issuer's key is rarely needed


@dataclass(frozen=True, slots=True)
class FloatFunds:
    """What the float can pay, in minor units. `owner` is the `-k` option for its OWNER key."""

    account: str
    owner: str
    available: int
    limits: Sequence[LimitRow]
    amounts: AmountFormat

    @property
    def daily_limit(self) -> int:
        return min((row.amount for row in self.limits), default=0)

    def balance_problem(self, pending: int = 0) -> Problem:
        kind = ProblemKind.TOP_UPS_OVER_BALANCE if pending else ProblemKind.FLOAT_LOW
        needed = pending + _REFILL_DAYS * (self.daily_limit or self.amounts.read("1"))
        return self._problem(kind, amount=pending, left=self.available, needed=needed)

    def limit_problem(self, limit: int, left: int, pending: int = 0) -> Problem:
        """Proposes a limit that is not nearly used up as soon as the pending top-ups are paid."""
        kind = ProblemKind.TOP_UPS_OVER_LIMIT if pending else ProblemKind.FLOAT_LIMIT_LOW
        needed = (pending or limit) + max(limit, pending // 2)
        return self._problem(kind, amount=pending, limit=limit, left=max(0, left), needed=needed)

    def _problem(self, kind: ProblemKind, **amounts: int) -> Problem:
        texts = {name: self.amounts.format(amount) for name, amount in amounts.items()}
        return kind.of(account=self.account, owner=self.owner, **texts)


async def read_float(client: AsyncClient, settings: Settings) -> FloatFunds | None:
    """Returns None if the gateway has no float, or the float's key does not work."""
    if (top_up := settings.top_up) is None:
        return None
    with suppress(AccessDenied, ConfigurationError):
        signer = load_signer(settings.file(top_up.key), client.genesis)
        if account := await client.accounts.get(top_up.account, signer=signer):
            return FloatFunds(
                top_up.account,
                owner_option(settings, account.owner),
                account.available,
                [*await read_limits(client, signer, account, [])],
                AmountFormat(client, settings.unit),
            )
    return None


async def explain_pending(
    client: AsyncClient, database: Database, settings: Settings
) -> list[Problem]:
    """Returns the reasons for which the float cannot pay all pending top-ups."""
    unpaid = await asyncio.to_thread(Payments(database).open)
    pending = sum(each.amount for each in unpaid if not each.failure)
    if not pending or (funds := await read_float(client, settings)) is None:
        return []
    found = []
    if funds.limits:
        left, limit = min((x.amount - x.used_at(client.now_ns()), x.amount) for x in funds.limits)
        if pending > left:
            found.append(funds.limit_problem(limit, left, pending))
    if pending > funds.available:
        found.append(funds.balance_problem(pending))
    return found


def explain_failure(credit: Credit, amounts: AmountFormat) -> Problem:
    if credit.failure == HELD:
        kind = ProblemKind.PAYMENT_HELD
    elif credit.failure == DUPLICATE:
        kind = ProblemKind.PAYMENT_DUPLICATE
    elif credit.source == CODE_SOURCE:
        kind = ProblemKind.CODE_FAILED
    else:
        kind = ProblemKind.PAYMENT_FAILED
    return kind.of(
        id=credit.payment_id,
        source=credit.source,
        account="CUSTOMER" if credit.account == NO_ACCOUNT else credit.account.hex(),
        amount=amounts.format(credit.amount),
        unit=amounts.symbol,
        reason=credit.failure.removesuffix("."),
    )


def owner_option(settings: Settings, principal: PrincipalId | None) -> str:
    """Returns the `-k` option for a principal's OWNER key: its name, or else a placeholder."""
    return principal_name(settings, principal) or "OWNER.key"


def principal_name(settings: Settings, principal: PrincipalId | None) -> str:
    """Returns a principal's name in the gateway's address book, or "".

    The name is only for messages, so a missing or invalid profile or address book is no error.
    """
    with suppress(ConfigurationError):
        if profile := find_profile(settings.profile):
            for name, principal_id in load_book(profile.parent).principals.items():
                if principal_id == principal:
                    return name
    return ""
