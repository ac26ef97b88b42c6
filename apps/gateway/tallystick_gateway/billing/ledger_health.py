"""Knows whether the ledger answers, so that calls fail at once while it does not.

Only the leader takes payments, so a follower's answer does not count.
One signer's trouble never marks the ledger as unreachable: only that signer is throttled.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from cachetools import FIFOCache

from tallystick import (
    AsyncClient,
    Client,
    ConnectionFailed,
    NoLeader,
    OutcomeUnknown,
    Overloaded,
    PayeeOverloaded,
    StorageFull,
    TallystickError,
)
from tallystick.profile import load_profile
from tallystick_gateway import limits
from tallystick_gateway.problems.errors import Throttled
from tallystick_proto.clock import PROCESS_CLOCK

_LOG: Final = logging.getLogger("tallystick.gateway")
_Callback = Callable[[], Awaitable[None]]


def follow_profile(client: AsyncClient | Client, profile: Path | None) -> None:
    """Makes a client read its profile again when a node fails, because nodes join and move."""
    connection = client._connection  # noqa: SLF001 - not public
    connection.members.reload_after_failures(
        lambda: load_profile(profile).endpoints, connection.background_tasks
    )


class LedgerHealth:
    """`before_resuming` runs at the end of an outage, while calls are still refused."""

    def __init__(self, client: AsyncClient) -> None:
        self.before_resuming: _Callback | None = None
        self._client = client
        self._reachable = asyncio.Event()
        self._reachable.set()
        self._probe: asyncio.Task[None] | None = None
        # Until when each principal or public key is throttled.
        self._throttled = FIFOCache[bytes, float](limits.MAX_CACHE_ENTRIES)
        self._quorum_check: asyncio.Task[bool] | None = None
        self._quorum_valid_until_s = 0.0
        self._full_until_s = -inf

    @property
    def is_full(self) -> bool:
        """Whether the ledger has recently lacked disk space, and has accepted no hold since."""
        return asyncio.get_running_loop().time() < self._full_until_s

    def note_hold(self) -> None:
        self._full_until_s = -inf

    @property
    def is_unreachable(self) -> bool:
        return not self._reachable.is_set()

    def close(self) -> None:
        for task in filter(None, (self._probe, self._quorum_check)):
            task.cancel()

    async def pause(self, pause_s: float) -> None:
        """Sleeps before a retry, but only until an unreachable ledger answers again."""
        if self.is_unreachable:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._reachable.wait(), pause_s)
        else:
            await asyncio.sleep(pause_s)

    async def has_quorum(self) -> bool:
        """Asks the ledger. Callers share each check, because `/ready` is public."""
        now_s, check = asyncio.get_running_loop().time(), self._quorum_check
        if check is None or (check.done() and now_s >= self._quorum_valid_until_s):
            check = self._quorum_check = asyncio.create_task(self._check_quorum())
            self._quorum_valid_until_s = now_s + limits.PROBE_EVERY_S
        return await asyncio.shield(check)

    async def _check_quorum(self) -> bool:
        try:
            await self._ask_leader()
        except TallystickError:
            return False
        return True

    async def _ask_leader(self) -> None:
        """Raises TallystickError unless a leader that has a quorum responds in time."""
        loop, client = asyncio.get_running_loop(), self._client
        give_up_at = loop.time() + limits.PROBE_DEADLINE_S
        status = await client.status(linearizable=True, deadline_s=limits.PROBE_DEADLINE_S)
        # A follower's response does not show that this gateway can reach the leader, as payments
        # must. So the leader itself is asked, in the time that is left.
        if status.role != "leader":
            reader = client._connection.reader  # noqa: SLF001 - not public
            await reader.reach_leader(give_up_at - loop.time())

    def admit(self, signer: bytes) -> None:
        """Raises ConnectionFailed or Throttled if this signer's envelope should not be sent."""
        if self.is_unreachable:
            raise ConnectionFailed("The ledger is unreachable.")
        if PROCESS_CLOCK.accepts_jump_within(limits.REFUSE_BEFORE_JUMP_S):
            raise ConnectionFailed("Payments wait until the jump of the clock is accepted.")
        left_s = self._throttled.get(signer, -inf) - asyncio.get_running_loop().time()
        if left_s > 0:
            raise Throttled(left_s)

    def diagnose(self, error: BaseException, customer: bytes | None = None) -> None:
        """Handles a failed envelope: throttles the customer if it exceeded its own quota, or checks
        whether the ledger is available.

        Raises:
            Throttled: The error is about that customer's own quota.
        """
        if isinstance(error, PayeeOverloaded):
            return
        if isinstance(error, StorageFull):
            self._full_until_s = asyncio.get_running_loop().time() + limits.LEDGER_FULL_S
        elif isinstance(error, Overloaded) and customer is not None:
            self._throttled[customer] = asyncio.get_running_loop().time() + limits.THROTTLE_S
            raise Throttled(max(limits.THROTTLE_S, error.retry_after_s)) from error
        if isinstance(error, ConnectionFailed | NoLeader):
            self._mark_unreachable(error)
            self.start_probe()
        elif isinstance(error, OutcomeUnknown | Overloaded):
            self.start_probe()  # one signer's quota can cause these, so the probe judges

    def start_probe(self) -> None:
        """Checks the ledger in the background, and refuses calls for as long as the check fails."""
        if self._probe is None or self._probe.done():
            self._probe = asyncio.create_task(self._probe_until_reachable())

    def _mark_unreachable(self, error: BaseException) -> None:
        if not self.is_unreachable:
            self._reachable.clear()
            _LOG.warning("The ledger does not answer: %s", error)

    async def _probe_until_reachable(self) -> None:
        while True:
            if self.is_unreachable:
                await asyncio.sleep(limits.PROBE_EVERY_S)
            try:
                await self._ask_leader()
                if self.is_unreachable and self.before_resuming:
                    await self.before_resuming()
                break
            except TallystickError as error:
                self._mark_unreachable(error)
        if self.is_unreachable:
            self._reachable.set()
            _LOG.warning("The ledger answers again.")
