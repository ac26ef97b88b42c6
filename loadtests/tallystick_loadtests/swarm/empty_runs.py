"""Fails a headless Locust run that made no request, which Locust itself counts as a success."""

import sys
from functools import partial
from typing import Any

from tallystick_loadtests.swarm.whole_runs import INTERRUPTED


def require_requests(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    """Handles Locust's `init` event. Add it last, so that other checks and cleanup run first."""
    environment.events.quit.add_listener(partial(_exit_if_empty, environment))


def is_empty(environment: Any) -> bool:  # noqa: ANN401 - locust's own
    options = environment.parsed_options
    is_judged = bool(options.headless and not options.worker)
    entries = environment.stats.entries.values()
    return is_judged and not any(x.num_requests for x in entries if x.name != INTERRUPTED)


def _exit_if_empty(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    if is_empty(environment):
        sys.exit("locust: no request was completed; see the log above, or use a longer --run-time")
