"""A signal that arrives in a finalizer still stops the command."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.thorough

PROGRAM = """
import signal, sys, time
import tallystick_cli as cli

def pages():
    try:
        yield
    finally:
        signal.raise_signal(signal.SIGTERM)

def follow():
    signal.signal(signal.SIGINT, getattr(signal, sys.argv[1]))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    next(pages())
    time.sleep(30)

cli.app = follow
cli.main()
"""


@pytest.mark.parametrize("on_sigint", ["default_int_handler", "SIG_IGN"])
def test_sigterm_in_a_finalizer_stops_the_command(on_sigint: str) -> None:
    command = [sys.executable, "-c", PROGRAM, on_sigint]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (130, "")
