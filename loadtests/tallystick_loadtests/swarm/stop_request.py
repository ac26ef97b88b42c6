"""Turns Ctrl-C, SIGTERM and SIGHUP into a request that a load test polls.

Nothing is raised, so no signal can cut short the counting of a payment, a check or the cleanup.
Further signals change nothing: `timeout` and `make` can each deliver the same signal twice.
"""

import os
import signal
from contextlib import suppress
from types import FrameType
from typing import Final

POLL_S: Final = 0.1
NOTICE: Final = b"locust: stopping after a signal; wait for the checks and the cleanup\n"
_STDERR: Final = 2


class StopRequest:
    """Handles the signals from its creation until the process ends."""

    def __init__(self) -> None:
        self.is_made = False
        signal.signal(signal.SIGINT, self._handle)
        signal.signal(signal.SIGTERM, self._handle)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # as it is under `nohup`
            signal.signal(signal.SIGHUP, self._handle)

    def _handle(self, _number: int, _frame: FrameType | None) -> None:
        if not self.is_made:
            with suppress(OSError):  # the terminal is gone
                os.write(_STDERR, NOTICE)  # `sys.stderr` is not reentrant
        self.is_made = True
