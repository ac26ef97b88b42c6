"""Computes the state digest for GetStatus, with caching and rate limiting.

The digest lets operators compare nodes. It hashes the entire state, so its cost grows with the
ledger. To avoid delaying payments or reads, it is computed from a snapshot on a thread, one at a
time, with a pause of `DIGEST_PAUSES` times its duration in between. Requests that arrive during a
computation share the next one.

AUDIT and OPERATE keys get a digest taken after their request. Other keys get the cached one, unless
it is older than `DIGEST_VALID_S`. All state-dependent fields of the response match the digest's
snapshot.
"""

import asyncio
from collections.abc import Callable

from tallystick_core import Kernel, KernelStatus

from tallystick_node.limits import DIGEST_PAUSES, DIGEST_VALID_S
from tallystick_proto.v1 import ledger_pb2 as pb

StatusSource = Callable[[], pb.GetStatusResponse]


def set_state(response: pb.GetStatusResponse, state: KernelStatus) -> None:
    response.next_sequence = state.next_sequence
    response.log_time_ns = state.min_next_timestamp_ns
    response.tree_size = state.tree_size
    response.tree_root = state.tree_root
    response.account_count = state.accounts
    response.open_hold_count = state.open_holds
    response.live_id_count = state.live_ids


class StateDigests:
    """Computes state digests one at a time and caches the latest.

    Use only on the event loop.
    """

    def __init__(self, kernel: Kernel, status: StatusSource) -> None:
        """Creates the cache. `status` returns the node's status without a digest."""
        self._kernel = kernel
        self._status = status
        self._turn = asyncio.Lock()
        self._last: pb.GetStatusResponse | None = None
        self._begun_s = -float("inf")  # when the last digest was started
        self._next_s = 0.0  # the earliest start of the next one

    async def status(self, *, is_new: bool) -> pb.GetStatusResponse:
        """Returns the status with a state digest, freshly computed if `is_new` is set."""
        now_s = asyncio.get_running_loop().time
        oldest_s = now_s() - (0 if is_new else DIGEST_VALID_S)
        if self._last is None or self._begun_s < oldest_s:
            async with self._turn:
                if self._last is None or self._begun_s < oldest_s:
                    await asyncio.sleep(self._next_s - now_s())
                    begun_s = now_s()
                    self._last = await self._make()
                    self._begun_s = begun_s
        return self._last

    async def _make(self) -> pb.GetStatusResponse:
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        snapshot = await loop.run_in_executor(None, self._kernel.snapshot)
        response, state = self._status(), snapshot.status
        set_state(response, state)
        response.state_digest = await loop.run_in_executor(None, snapshot.state_digest)
        ended_s = loop.time()
        self._next_s = ended_s + DIGEST_PAUSES * (ended_s - started_s)
        return response
