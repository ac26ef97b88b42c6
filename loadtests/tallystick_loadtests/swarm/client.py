"""The blocking gRPC client that Locust users share.

It behaves like a plain program with generated stubs: it calls the unary Submit, follows leader
hints, and resends the same bytes until it times out. All users in a process share one channel per
node. Import it only after gevent has patched the standard library and gRPC.
"""

import math
import time
from collections.abc import Callable
from typing import Final

import gevent
import gevent.pool
import grpc

from tallystick_cluster.raw_submission import UNDECIDED, Submit, status_codes, submitter
from tallystick_ledger.codes import Code
from tallystick_loadtests.connection import CHANNEL_OPTIONS, LeaderTracker, TargetCluster
from tallystick_loadtests.response_counts import refused_results
from tallystick_proto.transport import wire

PATIENCE_S: Final = 10.0
# Each refresh starts a process, so a node that stays down must not cause one for each call.
_REFRESH_EVERY_S: Final = 5.0


class NotAcceptedError(Exception):
    """A message was rejected, or no leader accepted it in time."""


class NoAnswerError(NotAcceptedError):
    """No leader accepted a message in time, but it may have been committed."""


class SwarmClient:
    """Submits messages to the leader, following redirects and retrying failures."""

    def __init__(self, target: TargetCluster, refresh: Callable[[str], TargetCluster]) -> None:
        """`refresh` returns the present nodes and CAs, given the address of a further node."""
        self._refresh, self._refreshing = refresh, gevent.pool.Group()
        self._refreshed_s = -math.inf
        self._refresh_began_s = math.inf  # while none runs
        self._refreshes_s = 0.0  # the duration of all that have ended
        self._last_hint = target.endpoints[0]
        self._use(target)

    def _use(self, target: TargetCluster) -> None:
        self._target, self._leader = target, LeaderTracker(target)
        self._credentials = grpc.ssl_channel_credentials(target.ca_pem)
        self._submits: dict[str, Submit] = {}

    def _follow_changes(self) -> None:
        """Looks for new nodes and CAs in the background, so that no latency includes that time."""
        now_s = time.perf_counter()
        if not self._refreshing and now_s >= self._refreshed_s + _REFRESH_EVERY_S:
            self._refresh_began_s = now_s
            self._refreshing.spawn(self._run_refresh)

    def _run_refresh(self) -> None:
        try:
            if (target := self._refresh(self._last_hint)) != self._target:
                self._use(target)
        finally:
            self._refreshed_s = time.perf_counter()
            self._refreshes_s += self._refreshed_s - self._refresh_began_s
            self._refresh_began_s = math.inf

    def _retry_clock_s(self) -> float:
        """A clock that stops for all users during a refresh, which may be what they wait for."""
        return min(time.perf_counter(), self._refresh_began_s) - self._refreshes_s

    def submit(self, message: bytes) -> wire.SubmitResponse:
        """Submits a message, retrying for up to `PATIENCE_S`, and returns the response.

        Raises:
            NotAcceptedError: Any part of the message was rejected, or the retries timed out.
        """
        give_up_s = self._retry_clock_s() + PATIENCE_S
        while True:
            address = self._leader.address
            hint = None
            try:
                answer = self._stub_for(address)(message, timeout=PATIENCE_S)
            except grpc.RpcError as error:
                reason = f"no response: {error.code().name}"
            else:
                code = Code(int.from_bytes(answer.outcomes[:2], "little"))
                if code not in UNDECIDED:
                    return _require_accepted(answer)
                reason, hint = code.name, answer.leader
                self._last_hint = (hint and hint.address) or self._last_hint
            if self._retry_clock_s() > give_up_s:
                raise NoAnswerError(reason)
            if self._leader.address == address:  # no other user has switched nodes yet
                gevent.sleep(self._leader.on_failure(hint))
            if hint is None:
                self._follow_changes()

    def close(self) -> None:
        """Ends a refresh that is still running."""
        self._refreshing.kill()

    def _stub_for(self, address: str) -> Submit:
        if address not in self._submits:
            channel = grpc.secure_channel(address, self._credentials, options=CHANNEL_OPTIONS)
            self._submits[address] = submitter(channel)
        return self._submits[address]


def _require_accepted(answer: wire.SubmitResponse) -> wire.SubmitResponse:
    """Returns the response, or raises `NotAcceptedError` if anything was rejected."""
    bad = status_codes(answer) - {Code.OK, Code.DUPLICATE}
    if bad:
        raise NotAcceptedError(", ".join(sorted(code.name for code in bad)))
    if refused := refused_results(answer.results):
        raise NotAcceptedError(f"{refused} records were rejected")
    return answer
