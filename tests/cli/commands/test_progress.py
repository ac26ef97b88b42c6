"""A long loop shows its progress, but only on a terminal."""

import sys
from contextlib import nullcontext

import pytest

from tallystick_cli.support import progress


@pytest.mark.parametrize(
    ("is_terminal", "count", "shown"), [(True, 22, [21, 22]), (True, 20, []), (False, 22, [])]
)
def test_a_loop_is_counted_after_its_first_items(monkeypatch, is_terminal, count, shown):
    updates = []
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    monkeypatch.setattr(progress, "_INTERVAL_S", 0)
    monkeypatch.setattr(progress, "progress", lambda _: nullcontext(lambda *x: updates.append(x)))
    with progress.tracking("counting") as track:
        assert [*track(range(count), count)] == [*range(count)]
    assert updates == [(each, count) for each in shown]
