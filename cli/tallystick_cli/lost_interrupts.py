"""Repeats a Ctrl-C or SIGTERM that Python has discarded.

Python only prints an exception that is raised in a finalizer, such as that of an abandoned
generator. A command that is interrupted at that moment would keep running.
"""

import signal
import sys
import threading
from typing import Final

_DELAY_S: Final = 0.05  # enough to leave the finalizer


def repeat_lost_interrupt(unraisable: "sys.UnraisableHookArgs") -> None:
    """Implements `sys.unraisablehook`."""
    if unraisable.exc_type is not KeyboardInterrupt or not hasattr(signal, "pthread_kill"):
        sys.__unraisablehook__(unraisable)
        return
    # A shell's background jobs ignore SIGINT.
    number = signal.SIGINT if callable(signal.getsignal(signal.SIGINT)) else signal.SIGTERM
    timer = threading.Timer(_DELAY_S, signal.pthread_kill, (threading.get_ident(), number))
    timer.daemon = True
    timer.start()
