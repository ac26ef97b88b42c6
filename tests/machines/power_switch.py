"""Cuts the power while a node waits at a chosen step of its work (`site/cut_points.py`)."""

import socketserver
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from tests.machines.machine import Machine, cut_power
from tests.machines.site.cut_points import PORT
from tests.operations.network import ROUTER_ADDRESS

NODE_VARIABLES = (
    "PYTHONPATH=/usr/local/lib/site",
    f"TEST_HOST={ROUTER_ADDRESS}",
    "TALLYSTICK_WORK__CHECKPOINT_EVERY_BYTES=65536",
)


class PowerSwitch(socketserver.TCPServer):
    allow_reuse_address = True
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__((ROUTER_ADDRESS, PORT), socketserver.BaseRequestHandler)
        self.has_cut = False
        self._plan = None
        self._cutting = threading.Condition()

    def cut_at(
        self,
        step: str,
        machines: Collection[Machine],
        occurrence: int = 1,
        watched: Collection[Machine] = (),
    ) -> None:
        """Cuts `machines` once a watched machine has reached `step` that many times from now.

        By default, all of them are watched.
        """
        self.has_cut = False
        self._plan = step, machines, {each.address: occurrence for each in watched or machines}

    @contextmanager
    def postponed(self) -> Iterator[None]:
        """In this body, a node that reaches the step waits there until `allow_cut` is called."""
        with self._cutting:
            yield

    def allow_cut(self, timeout_s: float) -> bool:
        """Waits for the cut, and returns whether it has happened."""
        with self._cutting:
            return self._cutting.wait_for(lambda: self.has_cut, timeout_s)

    def finish_request(self, request, client_address) -> None:
        request.settimeout(5)
        try:
            address, reached = client_address[0], request.makefile().readline().strip()
        except OSError:  # its machine has been cut
            return
        if not self._plan:
            return
        step, machines, remaining = self._plan
        if reached == step and address in remaining:
            remaining[address] -= 1
            if not remaining[address]:
                self._plan = None
                with self._cutting:
                    cut_power(*machines)
                    self.has_cut = True
                    self._cutting.notify_all()


@contextmanager
def power_switch() -> Iterator[PowerSwitch]:
    with PowerSwitch() as switch:
        threading.Thread(target=switch.serve_forever).start()
        try:
            yield switch
        finally:
            switch.shutdown()
