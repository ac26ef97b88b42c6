"""Keeps a hold large enough, and open long enough, for its call.

Each hold has one extender, which decides when the hold grows or is renewed, and whether a failure
to do so ends the call:

| extender | the hold is extended by |
|---|---|
| `Extender` | this process, which has the payer's key or a mandate |
| `PayerExtender` (`_served.py`) | its payer, whom this process may ask |
| `AcceptedExtender` (`_acceptance.py`) | its payer, without being asked |

An extender keeps no reference to its hold, so that a closed hold is freed at once. Each method
takes the hold instead.
"""

import math
from functools import cached_property
from typing import Final, Protocol

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.building.draft import require_amount
from tallystick.errors import (
    ConnectionFailed,
    FundsRefused,
    OutcomeUnknown,
    RecordRefused,
    Refused,
    TallystickError,
)
from tallystick.holding._shared_renewal import SharedRenewal
from tallystick.holding.sizing import Sizing, WorstCase
from tallystick.results import Receipt
from tallystick_ledger.ids import AccountId, HoldId, TimestampNs

WORST_CASE: Final = WorstCase()
# A little over half of the lifetime, because a timer can be early by the ledger's clock.
_RENEW_BELOW: Final = 0.6


class ExtendedHold(Protocol):
    """The public part of `Hold` that an extender uses."""

    id: HoldId
    payee_account: AccountId
    maximum: int
    expires_at_ns: TimestampNs
    life_s: float

    def left_s(self) -> float:
        """Returns the number of seconds until the hold expires."""

    async def extend(self, additional: int = 0, *, expires_in_s: float | None = None) -> Receipt:
        """Increases the reserved amount, extends the expiry, or both."""

    async def prolong(self) -> None:
        """Extends the hold to expire one full lifetime from now."""

    async def charge_so_far(self) -> None:
        """Captures the usage observed so far, if this process is allowed to."""


class Extender:
    """Extends a hold for which this process can sign.

    Attributes:
        sizing: The strategy that increases the hold.
        ceiling: The largest amount that the hold may reach.
        error: Why a report's last extension has failed, if the call could go on without it.
        serve_until_ns: When the hold has ended, if a read has shown that.
    """

    is_by_payer = False
    serve_until_ns = math.inf

    def __init__(self, connection: Connection, ceiling: int) -> None:
        self._connection = connection
        self.sizing: Sizing = WORST_CASE
        self.ceiling = ceiling
        self.error: TallystickError | None = None

    @cached_property
    def _renewal(self) -> SharedRenewal:
        return SharedRenewal(self._connection.background_tasks)

    async def cover(self, hold: ExtendedHold, cost: int) -> RecordRefused | None:
        """Increases or renews the hold for a report. Returns a refusal that ends the call.

        None does not mean that the hold covers `cost`: a failure after which the call can go on is
        only stored in `error`.
        """
        additional = self.sizing.more(cost, hold.maximum, self.ceiling)
        # After a failure, an increase is tried again only when the call needs it.
        is_increase_due = additional and (self.error is None or cost > hold.maximum)
        try:
            if is_increase_due:
                self.error = None
                await self._increase(hold, require_amount(additional))
            elif self.is_renewal_due(hold):
                await self._renew_for_report(hold)
        except (FundsRefused, ConnectionFailed, OutcomeUnknown, Refused) as error:
            # The payer lacks funds, the ledger did not respond, or it rejected the whole envelope.
            # In each case, what is reserved already remains usable.
            self.error = error
        except RecordRefused as error:  # the ledger will not extend this hold
            return error
        return None

    async def renew(self, hold: ExtendedHold) -> None:
        """Renews the hold for its timer, unless a report has just done so."""
        if hold.left_s() < hold.life_s * _RENEW_BELOW:
            await self._renewal.wait(hold.prolong)

    def is_renewal_due(self, hold: ExtendedHold) -> bool:
        """Whether a report should have the hold renewed."""
        return hold.left_s() < hold.life_s / 2

    def is_out_of_time(self, hold: ExtendedHold) -> bool:
        """Whether renewals have failed, and the rest of the lifetime is needed for the capture."""
        if self.error is None or isinstance(self.error, FundsRefused):
            return False
        return self.is_renewal_due(hold) and hold.left_s() < limits.CAPTURE_MARGIN_S

    def may_renewal_be_late(self) -> bool:
        """Whether an outage may be delaying another process's renewal of the hold."""
        return False

    def record_cost(self, hold: ExtendedHold, cost: int) -> None:
        """Teaches the sizing strategy what a complete call has cost, once."""
        self.sizing.learn(hold.payee_account, cost)
        self.sizing = WORST_CASE

    async def _increase(self, hold: ExtendedHold, additional: int) -> None:
        expires_in_s = hold.life_s if self.is_renewal_due(hold) else None
        await hold.extend(additional, expires_in_s=expires_in_s)

    async def _renew_for_report(self, hold: ExtendedHold) -> None:
        """Has the hold renewed, and waits only if the call cannot go on without the outcome."""
        renewal, left_s = self._renewal, hold.left_s()
        # The call must wait if only the time for its capture is left. It also waits after a
        # refusal, which ends the call unless the new attempt succeeds.
        if left_s >= limits.CAPTURE_MARGIN_S and not renewal.is_refused:
            await renewal.start_if_idle(hold.prolong, left_s)
            renewal.raise_if_refused()  # a refusal may have arrived during that brief wait
        else:
            await renewal.wait(hold.prolong)
