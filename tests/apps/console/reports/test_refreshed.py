"""Pages wait only briefly for the ledger, and read it only as often as allowed."""

import threading

from tallystick import ConnectionFailed
from tallystick_console import limits
from tallystick_console.reports.refreshed import BackgroundCache


def test_a_slow_read_is_pending_and_is_not_repeated(monkeypatch):
    monkeypatch.setattr(limits, "FRESH_WAIT_S", 0)
    release, reads = threading.Event(), []
    value = BackgroundCache(lambda: reads.append(release.wait()) or "read", every_s=3_600)
    assert [(each.value, each.is_pending) for each in (value.get(), value.get())] == [
        (None, True)
    ] * 2
    release.set()
    monkeypatch.setattr(limits, "FRESH_WAIT_S", 60)
    assert (value.get().value, value.get().is_pending, reads) == ("read", False, [True])


def test_a_failed_read_keeps_the_last_value_until_one_succeeds(monkeypatch):
    monkeypatch.setattr(limits, "FRESH_WAIT_S", 60)
    results = iter([1, ConnectionFailed("Down."), KeyError(), 2])

    def read():
        if isinstance(result := next(results), Exception):
            raise result
        return result

    value = BackgroundCache(read, every_s=0)
    found = [(each.value, each.error) for each in (value.get() for _ in range(4))]
    assert found == [(1, ""), (1, "CONNECTION_FAILED"), (1, "KeyError"), (2, "")]
