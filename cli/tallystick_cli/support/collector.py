"""Pauses Python's cycle collector."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def without_gc() -> Iterator[None]:
    """For work that creates many objects and keeps them, which the collector would scan often."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def importing() -> Iterator[None]:
    """Spares the collector the objects of the modules that the block imports, also later on."""
    module_count = len(sys.modules)
    with without_gc():
        yield
        if len(sys.modules) > module_count:
            gc.freeze()
