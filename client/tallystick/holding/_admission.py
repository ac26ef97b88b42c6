"""Refuses new holds before their payee's quotas cease to cover the captures of its open holds.

A payer signs a hold, and its payee signs the capture. At the payee's quota, the ledger would
therefore accept holds and reject captures, and served work would go unpaid. So a client that has
the payee's key reads the payee's quotas, and sets aside:

- for each open hold, twice the records that a hold usually takes from its payee, each counted as an
  envelope of its own;
- a sixteenth of each quota, for the payee's other envelopes and for unusually long calls.

The rest is the *surplus*. A client admits holds against half of it and then reads again, so reads
are rare far from a quota, and frequent near it. Captures, releases and extensions never wait here.
Shared captures wait longer for each other as the surplus shrinks.

| the read | a new hold |
|---|---|
| shows a surplus | is placed |
| shows none | raises `PayeeOverloaded` |
| is not allowed | is judged by a surplus of the last minute, or else placed |
| fails | is placed if the last surplus covers it or none is known; else raises the read's error |
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from dataclasses import dataclass
from typing import Final

from tallystick import limits
from tallystick.errors import AccessDenied, PayeeOverloaded, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.reading.quotas import Quotas
from tallystick.transport.retry import TimeLeft
from tallystick.transport.submit_outcomes import connection_error
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NS_PER_S, HoldId, PrincipalId

_MARGIN_DIVISOR: Final = 16
# Anybody can open holds for a payee, so other clients' holds take at most this part of a quota.
_OTHERS_DIVISOR: Final = 4
# An envelope with one priced capture is smaller, and so is one with a hold under a mandate.
_ENVELOPE_BYTES: Final = 1_024
# The weight of each closed hold in the average of records per hold.
_AVERAGE_WEIGHT: Final = 1 / 8
# A long hold's captures are spread over many quota periods, and its last one covers all others.
_MAX_RECORDS_PER_HOLD: Final = 8
_FORGET_EVERY_S: Final = 1.0
# The surplus, as a part of the quota of envelopes, at which captures begin to wait for each other.
# They wait longest at half of it.
_DELAY_BELOW: Final = 0.5

_ENVELOPES: Final = "recent envelopes"
_LOG_BYTES: Final = "daily log bytes"
_OPTION_CURES: Final = {
    "batch_captures": "create the client with batch_captures=True",
    "batch_holds": "set batch_holds=True for holds under mandates",
}


@dataclass(slots=True)
class PayeeQuota:
    """What a client knows of one payee. Amounts are in envelopes, and times in event loop time.

    Attributes:
        placing_count: The admitted holds that are being placed.
        open_count: The admitted holds that were placed, and that this client has not ended.
        admitted_count: All holds that this client has admitted.
        records_per_hold: The moving average of the records that the payee signs for a hold.
        surplus: The last surplus that was read, less the holds admitted since.
        reread_below: The surplus at which the next hold waits for another read.
        quota: The name of the quota with the least surplus.
        capture_delay_s: How long its captures may wait for each other.
        read_at_s: When the last successful read ended.
        refresh_at_s: From this time, a hold starts a read in the background.
        valid_until_s: From this time, a hold waits for a read.
        failure: The last read's error, if it has failed.
        read: The read in progress.
    """

    placing_count: int = 0
    open_count: int = 0
    admitted_count: int = 0
    records_per_hold: float = 1.0
    surplus: float = math.inf
    reread_below: float = -math.inf
    quota: str = _ENVELOPES
    capture_delay_s: float = 0.0
    read_at_s: float = -math.inf
    refresh_at_s: float = -math.inf
    valid_until_s: float = -math.inf
    failure: TallystickError | None = None
    read: asyncio.Task[None] | None = None

    @property
    def per_hold(self) -> float:
        return 2 * self.records_per_hold

    def is_idle(self, now_s: float) -> bool:
        if self.placing_count or self.open_count or self.read:
            return False
        return now_s >= self.valid_until_s + limits.PAYEE_IDLE_S

    def update(self, quotas: Quotas, own_count: int) -> None:
        """Computes the surplus. `own_count` of this client's holds may still need envelopes."""
        surpluses = {}
        for name, quota, size in (
            (_ENVELOPES, quotas.recent_envelopes, 1),
            (_LOG_BYTES, quotas.daily_log_bytes, _ENVELOPE_BYTES),
        ):
            limit = quota.limit / size
            others_count = max(0, quotas.incoming_holds - own_count)
            for_others = min(others_count * self.per_hold, limit / _OTHERS_DIVISOR)
            set_aside = own_count * self.per_hold + for_others + limit / _MARGIN_DIVISOR
            surpluses[name] = quota.remaining / size - set_aside
        self.quota = min(surpluses, key=surpluses.__getitem__)
        self.surplus = surpluses[self.quota]
        self.reread_below = self.surplus / 2 if self.surplus > 0 else -math.inf
        free = surpluses[_ENVELOPES] / max(1, quotas.recent_envelopes.limit)
        pressure = min(max(2 * (1 - free / _DELAY_BELOW), 0.0), 1.0)
        self.capture_delay_s = pressure * limits.MAX_CAPTURE_DELAY_S


@dataclass(slots=True)
class _OpenHold:
    """A hold that counts against its payee, which has signed `record_count` records for it."""

    payee: PayeeQuota
    expires_at_ns: int
    record_count: int = 0


class HoldAdmission:
    """Admits one client's new holds, on one event loop.

    `now_ns` returns ledger time. `unused_options` are the client options that a refusal may advise.
    """

    def __init__(
        self,
        read_quotas: Callable[[Signer], Awaitable[Quotas]],
        now_ns: Callable[[], int],
        unused_options: Sequence[str] = (),
    ) -> None:
        self._unused_options = unused_options
        self._now_s = asyncio.get_running_loop().time
        self._read_quotas = read_quotas
        self._now_ns = now_ns
        self._payees: dict[PrincipalId, PayeeQuota] = {}
        self._holds: dict[HoldId, _OpenHold] = {}
        self._forget_at_s = -math.inf

    async def admit_presigned(self, signer: Signer, time: TimeLeft) -> PayeeQuota:
        """Like `admit`, for a hold that its payer has signed. Later reads count that hold."""
        payee = await self.admit(signer, time)
        payee.placing_count -= 1
        return payee

    async def admit(self, signer: Signer, time: TimeLeft) -> PayeeQuota:
        """Sets quota aside for a new hold. The caller lowers `placing_count` after its attempt.

        Raises:
            PayeeOverloaded: The payee's quotas would not cover the hold's capture.
            ConnectionFailed: The quotas could not be read.
        """
        now_s = self._now_s()
        payee = self._payees.get(signer.principal) or self._add_payee(signer)
        while now_s >= payee.valid_until_s or payee.surplus <= payee.reread_below:
            done, _ = await asyncio.wait([self._start_read(payee, signer)], timeout=time.left_s)
            if not done:
                raise connection_error("the deadline passed while the payee's quotas were read")
            if (read := done.pop()).cancelled():
                raise connection_error("the client was closed")
            read.result()
        if payee.surplus <= 0:
            raise copy(payee.failure) if payee.failure else self._refusal(signer, payee.quota)
        if now_s >= payee.refresh_at_s:
            self._start_read(payee, signer)
        payee.surplus -= payee.per_hold
        payee.placing_count += 1
        payee.admitted_count += 1
        return payee

    def capture_delay_s(self, signer: Signer, hold: HoldId, expires_at_ns: int | None) -> float:
        """Returns how long a capture may wait for others, so that the payee saves envelopes."""
        payee = self._payees.get(signer.principal) or self._add_payee(signer)
        if self._now_s() >= payee.valid_until_s:  # this process may place no holds
            self._start_read(payee, signer)
            if self._now_s() >= payee.valid_until_s + limits.QUOTAS_DEADLINE_S:
                return 0.0
        if not payee.capture_delay_s:
            return 0.0
        if expires_at_ns is None and hold in self._holds:
            expires_at_ns = self._holds[hold].expires_at_ns
        left_s = math.inf if expires_at_ns is None else (expires_at_ns - self._now_ns()) / NS_PER_S
        return 0.0 if left_s < limits.URGENT_CAPTURE_S else payee.capture_delay_s

    def on_placed(self, payee: PayeeQuota, hold: HoldId, expires_at_ns: int) -> None:
        """Counts an admitted hold against its payee until the hold ends."""
        if hold not in self._holds:  # otherwise it was replayed
            payee.open_count += 1
            self._holds[hold] = _OpenHold(payee, expires_at_ns)

    def has_admitted(self, hold: HoldId) -> bool:
        return hold in self._holds

    def forget(self, hold: HoldId) -> None:
        """Stops counting a hold for which this client will sign nothing more."""
        if admitted := self._holds.pop(hold, None):
            admitted.payee.open_count -= 1

    def on_extended(self, hold: HoldId, expires_at_ns: int) -> None:
        if admitted := self._holds.get(hold):
            admitted.expires_at_ns = max(admitted.expires_at_ns, expires_at_ns)

    def on_payee_record(self, hold: HoldId, *, is_last: bool = False) -> None:
        """Counts a record that the payee has signed for a hold. The last one closes the hold."""
        admitted = self._holds.get(hold)
        if admitted is None:
            return
        admitted.record_count += 1
        if is_last:
            del self._holds[hold]
            payee = admitted.payee
            payee.open_count -= 1
            deviation = min(admitted.record_count, _MAX_RECORDS_PER_HOLD) - payee.records_per_hold
            payee.records_per_hold += deviation * _AVERAGE_WEIGHT

    def close(self) -> None:
        for payee in self._payees.values():
            if payee.read is not None:
                payee.read.cancel()

    def _add_payee(self, signer: Signer) -> PayeeQuota:
        return self._payees.setdefault(signer.principal, PayeeQuota())

    def _start_read(self, payee: PayeeQuota, signer: Signer) -> asyncio.Task[None]:
        if payee.read is None:
            payee.read = asyncio.create_task(self._read(payee, signer))
        return payee.read

    async def _read(self, payee: PayeeQuota, signer: Signer) -> None:
        loop = asyncio.get_running_loop()
        self._forget_expired()
        # The response may lack the holds that are being placed, now or during the read.
        placed_count, earlier_count = payee.open_count, payee.admitted_count - payee.placing_count
        try:
            quotas = await self._read_quotas(signer)
        except AccessDenied:
            payee.reread_below, payee.failure = -math.inf, None
            valid_s = limits.QUOTAS_MIN_VALID_S  # a token may have expired
            if loop.time() > payee.read_at_s + limits.QUOTAS_UNREADABLE_S:
                payee.surplus, valid_s = math.inf, limits.QUOTAS_UNREADABLE_S
                payee.capture_delay_s = 0.0
        except TallystickError as error:
            payee.reread_below, payee.failure = -math.inf, error
            valid_s = limits.QUOTAS_MIN_VALID_S
        else:
            # Another process may have closed some of the holds that this one has placed.
            own_count = min(placed_count, quotas.incoming_holds)
            payee.update(quotas, own_count + payee.admitted_count - earlier_count)
            payee.failure, payee.read_at_s = None, loop.time()
            valid_s = max(limits.QUOTAS_MIN_VALID_S, payee.surplus / limits.FASTEST_ENVELOPES_PER_S)
        finally:
            payee.read = None
        now_s = loop.time()
        payee.refresh_at_s, payee.valid_until_s = now_s + valid_s / 4, now_s + valid_s

    def _forget_expired(self) -> None:
        """Forgets the holds that have expired, and the payees that are idle."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._forget_at_s:
            return
        self._forget_at_s = now_s + _FORGET_EVERY_S
        now_ns = self._now_ns()
        for hold in [hold for hold, each in self._holds.items() if each.expires_at_ns < now_ns]:
            self.forget(hold)
        self._payees = {
            principal: payee
            for principal, payee in self._payees.items()
            if not payee.is_idle(now_s)
        }

    def _refusal(self, signer: Signer, quota: str) -> PayeeOverloaded:
        if quota == _LOG_BYTES:
            cures = ["ask the node operators to raise daily_log_bytes"]
        else:
            cures = [_OPTION_CURES[option] for option in self._unused_options]
            cures.append("spread the load over more principals")
        return PayeeOverloaded(
            Code.OVERLOADED,
            message=f"The payee {signer.name or signer.principal.hex()} needs the rest of its "
            f"quota of {quota} to capture its open holds, so this hold was refused.",
            advice=f"Retry later. To serve more calls, {', '.join(cures)}, or use one hold for "
            "many calls.",
        )
