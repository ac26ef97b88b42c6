"""Makes Locust's statistics cover the whole run.

Locust forgets the requests that are running when it stops its users, and computes rates only up to
the last request that it knows of. A ledger that stalls until the end would look healthy and fast.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import gevent
from locust import stats

INTERRUPTED: Final = "interrupted"
STALLED_S: Final = 3.0


@contextmanager
def counting_interruption(
    environment: Any,  # noqa: ANN401 - locust's own
    request_type: str,
    name: str,
) -> Iterator[None]:
    """Reports a request that the end of the run interrupts.

    After `STALLED_S`, it is a failure. Before, it counts under `INTERRUPTED`, so that its partial
    time does not lower its kind's latency.
    """
    started_s = time.perf_counter()
    try:
        yield
    except gevent.GreenletExit:
        waited_s = time.perf_counter() - started_s
        is_stalled = waited_s >= STALLED_S
        environment.events.request.fire(
            request_type=request_type,
            name=name if is_stalled else INTERRUPTED,
            response_time=waited_s * 1_000,
            response_length=0,
            exception=TimeoutError("no response by the end of the run") if is_stalled else None,
            context={},
        )
        raise


def report_whole_run(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    """Handles Locust's `init` event. Add it before any check that can end the process."""
    options, totals = environment.parsed_options, environment.stats
    if options.worker:
        return
    stopped_at = 0.0

    def extend_to_end(**_: object) -> None:
        for entry in (totals.total, *totals.entries.values()):
            entry.start_time = totals.total.start_time
            if entry.num_requests:
                entry.last_request_timestamp = max(entry.last_request_timestamp, stopped_at)

    def note_end(**_: object) -> None:
        nonlocal stopped_at
        stopped_at = time.time()

    environment.events.test_stopping.add_listener(note_end)
    environment.events.test_stop.add_listener(extend_to_end)
    # Locust's own method resets each row, so `--json` would empty the table and `--csv`.
    totals.serialize_stats = lambda: [
        x.serialize() for x in totals.entries.values() if x.num_requests
    ]
    if options.csv_prefix:  # Locust writes these files periodically, and not at the end
        wait_s = 1.5 * stats.CSV_STATS_INTERVAL_SEC
        environment.events.quit.add_listener(lambda **_: gevent.sleep(wait_s))
