"""The background thread that seals envelopes."""

import subprocess
import sys

FORKING = """
import os
from tallystick_core import Sealer, SealingThread, seal_all

wanted = [(Sealer(bytes(32)), bytes(32), bytes([n]) * 16, 1, bytes(128), False) for n in range(99)]
expected, thread = seal_all(wanted, 1), SealingThread()
for _ in range(20):
    sealing = thread.begin(wanted)
    if not os.fork():
        is_right = sealing.finish() == thread.begin(wanted).finish() == expected
        del thread
        os._exit(not is_right)
    assert os.wait()[1] == 0
    assert sealing.finish() == expected
"""


def test_fork_during_sealing_does_not_deadlock() -> None:
    subprocess.run([sys.executable, "-c", FORKING], check=True, timeout=60)
