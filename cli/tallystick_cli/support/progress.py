"""Progress bars for long-running commands."""

import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final, TypeVar

_T = TypeVar("_T")
_INTERVAL_S: Final = 0.5
_FEW_ITEMS: Final = 20  # these may ask for passphrases, which a bar would overwrite


@contextmanager
def progress(what: str) -> Iterator[Callable[[int, int | None], None]]:
    """Shows a progress bar on a terminal and yields an `update(done, total)` callback.

    `what` labels the bar, such as "copying the log". If `total` is None, the label shows `done`.
    The bar is removed on exit.
    """
    if not sys.stderr.isatty():
        yield lambda _done, _total: None
        return
    from rich.console import Console  # noqa: PLC0415 - only for terminals
    from rich.progress import Progress  # noqa: PLC0415

    with Progress(console=Console(stderr=True), transient=True) as shown:
        task = shown.add_task(what, total=None)

        def update(done: int, total: int | None) -> None:
            label = f"{what}: {done:,}" if total is None else what
            shown.update(task, completed=done, total=total, description=label)

        yield update


class Tracker:
    """Counts the items of long loops on a terminal. Short loops show nothing."""

    def __init__(self, what: str, stack: ExitStack) -> None:
        self._what, self._stack = what, stack
        self._update: Callable[[int, int | None], None] | None = None
        self._done, self._due_s = 0, time.monotonic() + _INTERVAL_S

    def __call__(self, items: Iterable[_T], total: int | None = None) -> Iterator[_T]:
        """Iterates over `items`. `total` is the number of items of all loops, if it is known."""
        return self._counted(items, total) if sys.stderr.isatty() else iter(items)

    def _counted(self, items: Iterable[_T], total: int | None) -> Iterator[_T]:
        for item in items:
            self._done += 1
            if self._done > _FEW_ITEMS and (now_s := time.monotonic()) >= self._due_s:
                self._due_s = now_s + _INTERVAL_S
                self._update = self._update or self._stack.enter_context(progress(self._what))
                self._update(self._done, total)
            yield item


@contextmanager
def tracking(what: str) -> Iterator[Tracker]:
    """Yields a `Tracker` with the label `what`, and removes its bar on exit."""
    with ExitStack() as stack:
        yield Tracker(what, stack)
