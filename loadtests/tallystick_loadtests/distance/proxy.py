"""A TCP proxy on loopback that adds a round trip and limits bandwidth, in a process of its own.

Each byte is delayed by half the round trip, and a new connection by a whole round trip more, for
TCP's handshake. Connections share a link's bandwidth equally. The proxy does not model loss, jitter
or slow start. If the target is down, the proxy accepts a connection and closes it after one round
trip.
"""

import json
import math
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import asdict
from typing import IO, Self, cast

from tallystick_cluster.layout import free_addresses
from tallystick_loadtests.distance import forwarding
from tallystick_loadtests.errors import SetupFailedError


class DelayingProxy:
    """The proxy's process, which runs for the duration of a `with` block."""

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            [sys.executable, "-m", forwarding.__name__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            start_new_session=True,  # Ctrl-C must not disconnect servers that are still stopping
        )
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()

    def forward(
        self,
        target: str,
        rtt_ms: float,
        *,
        listen: str | None = None,
        rtt_ms_by_caller: Mapping[str, float] | None = None,
        mbit_per_s: float | None = None,
        link: str | None = None,
    ) -> str:
        """Forwards `listen`, by default a free address, to `target`. Returns that address.

        Another call with the same `listen` changes the round trip and the bandwidth, also of open
        connections. Those keep loopback's large socket buffers. For the other arguments, see
        `Route`. The link is named after `listen` by default.

        Raises:
            SetupFailedError: A round trip or the bandwidth is invalid, or the proxy cannot listen.
        """
        listen = listen or free_addresses(1)[0]
        by_caller = dict(rtt_ms_by_caller or {})
        for each in (rtt_ms, *by_caller.values()):
            if not 0 <= each < math.inf:
                raise SetupFailedError(f"invalid round trip: {each}; expected 0 ms or more")
        if mbit_per_s is not None and not 0 < mbit_per_s < math.inf:
            raise SetupFailedError(f"invalid bandwidth: {mbit_per_s}; expected more than 0 Mbit/s")
        route = forwarding.Route(listen, target, rtt_ms, by_caller, link or listen, mbit_per_s)
        if reason := self._request(asdict(route)):
            raise SetupFailedError(f"the delaying proxy cannot listen on {listen}: {reason}")
        return listen

    def carried_bytes(self, link: str) -> tuple[int, int]:
        """Returns the bytes that a link has carried to its targets, and back."""
        there, back = cast("list[int]", self._request(link))
        return there, back

    def _request(self, request: object) -> object:
        cast("IO[bytes]", self._process.stdin).write(f"{json.dumps(request)}\n".encode())
        reply = cast("IO[bytes]", self._process.stdout).readline()
        if not reply:
            raise SetupFailedError("the delaying proxy's process has exited")
        return json.loads(reply)
