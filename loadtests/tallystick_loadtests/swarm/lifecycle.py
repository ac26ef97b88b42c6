"""Adds options to Locust, prepares the ledger before a run, and checks its balances afterwards."""

import math
import os
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

from locust import LoadTestShape, User, events, runners
from locust.exception import StopTest

from tallystick_loadtests.errors import BenchError, SetupFailedError
from tallystick_loadtests.swarm.directory import (
    DIRECTORY_VARIABLE,
    LoadDirectory,
)
from tallystick_loadtests.swarm.empty_runs import is_empty, require_requests
from tallystick_loadtests.swarm.graceful_stop import stop_gracefully
from tallystick_loadtests.swarm.local_cluster import TemporaryLoad, verify
from tallystick_loadtests.swarm.users import BulkUser, Load, UsageUser
from tallystick_loadtests.swarm.whole_runs import report_whole_run

USERS_PER_CONSUMER = 8
# Locust drops a worker after 3, which a saturated machine exceeds. Workers send one each second.
MAX_MISSED_HEARTBEATS = 30


class Steps(LoadTestShape):
    """A load shape that follows `--steps`, or else keeps `--users` constant."""

    use_common_options = True
    _first_user_s: float | None = None

    def tick(self) -> tuple[int, float] | None:
        """Returns the current user count and spawn rate, or None to stop the test."""
        if self.runner is None or self.runner.environment.parsed_options is None:
            return None
        options = self.runner.environment.parsed_options
        now_s = 0.0
        if self.runner.user_count == 0:
            self._first_user_s = None  # the workers are still signing
        elif self._first_user_s is None:
            self._first_user_s = time.perf_counter()
        else:
            now_s = time.perf_counter() - self._first_user_s
        if options.steps:
            steps = [int(users) for users in options.steps.split(",")]
            position = int(now_s // options.step_s)
            return (steps[position], max(steps)) if position < len(steps) else None
        if options.run_time and now_s >= options.run_time:
            return None
        users = options.num_users or 1
        return users, options.spawn_rate or users


def add_options(parser: Any) -> None:  # noqa: ANN401 - locust's own
    group = parser.add_argument_group("Tallystick")
    group.add_argument(
        "--singles",
        type=int,
        default=20_000,
        help="Number of single-transfer envelopes to sign in advance.",
    )
    group.add_argument(
        "--bulks", type=int, default=20, help="Number of bulk envelopes to sign in advance."
    )
    group.add_argument(
        "--bulk-users",
        type=int,
        help="Number of users that send bulk envelopes. Default: 1, or 0 with -H.",
    )
    group.add_argument(
        "--consumers",
        type=int,
        help="Number of users that reserve, capture and read. Default: an eighth of --users.",
    )
    group.add_argument(
        "--user-rate", type=float, default=0, help="Payments per second per user; 0 for no limit."
    )
    group.add_argument("--steps", default="", help="Number of users in each step, such as 8,16,32.")
    group.add_argument("--step-s", type=float, default=10, help="Length of a step in seconds.")


def count_users(consumer: type[User], environment: Any, **_: object) -> None:  # noqa: ANN401
    """Applies `--bulk-users` and `--consumers`, which the web UI may have changed."""
    options = environment.parsed_options
    # A bulk user adds 1 MiB a second to the log for ever, so a running ledger gets none unasked.
    is_wanted = not environment.profile_host or BulkUser.__name__ in options.user_classes
    consumers = (options.num_users or 0) // USERS_PER_CONSUMER
    if consumer.__name__ in options.user_classes:
        consumers = max(consumers, 1)
    if options.user_classes == [consumer.__name__]:
        consumers = options.num_users or 1
    # Locust falls back on the weight if the count is 0.
    BulkUser.fixed_count = BulkUser.weight = _count("--bulk-users", options.bulk_users, is_wanted)
    consumer.fixed_count = _count("--consumers", options.consumers, consumers)
    consumer.weight = consumer.fixed_count
    UsageUser.weight = int(UsageUser.__name__ in options.user_classes)


def _count(name: str, value: object, default: int) -> int:
    given = "" if value is None else str(value)  # the web UI sends text
    if given and not given.isdecimal():
        raise StopTest(f"invalid {name}: {given}; expected 0 or more")
    return int(given or default)


def find_load(environment: Any) -> None:  # noqa: ANN401 - locust's own
    """Opens the load directory from the environment, or else prepares one."""
    options = environment.parsed_options
    host = environment.profile_host = options.host or None
    is_prepared = bool(os.environ.get(DIRECTORY_VARIABLE)) or options.worker or options.master
    try:
        if host and is_prepared:
            raise SetupFailedError(
                f"-H cannot be used with {DIRECTORY_VARIABLE} or with several processes: the load "
                "directory determines the ledger"
            )
        if host and not Path(host).exists():
            raise SetupFailedError(
                f"invalid -H {host}: expected the path of a profile, because an address lacks the "
                "CA, the genesis and a key. For a gateway, use gateway_locustfile.py"
            )
        if options.master:
            environment.events.quit.add_listener(remind_to_verify)
        elif is_prepared:
            load = environment.load_directory = LoadDirectory.from_environment()
            if not options.worker:
                environment.events.quit.add_listener(lambda **_: exit_on_failure(verify(load)))
        else:
            own = TemporaryLoad.start(host)
            environment.load_directory = own.load
            environment.events.quit.add_listener(partial(check_own_load, environment, own))
    except BenchError as error:
        sys.stderr.write(f"locust: {error}\n")
        sys.exit(1)
    if options.master:
        environment.events.worker_report.add_listener(partial(exclude_signing, environment))
    elif options.worker:
        environment.events.report_to_master.add_listener(partial(report_start, environment))


def check_own_load(
    environment: Any,  # noqa: ANN401 - locust's own
    own: TemporaryLoad,
    exit_code: int,
    **_: object,
) -> None:
    exit_on_failure(own.finish(has_failed=bool(exit_code) or is_empty(environment)))


def exit_on_failure(code: int) -> None:
    if code:
        sys.exit(code)


def remind_to_verify(**_: object) -> None:
    sys.stderr.write(
        "locust: the balances are not checked yet: collect the workers' moved-*.json files in one "
        "load directory, and run `python -m tallystick_loadtests.swarm verify` on it\n"
    )


def report_start(environment: Any, data: dict[str, Any], **_: object) -> None:  # noqa: ANN401
    load = getattr(environment, "load", None)
    data["started_at"] = load and load.started_at


def exclude_signing(environment: Any, data: dict[str, Any], **_: object) -> None:  # noqa: ANN401
    """Starts the master's clock when the first worker had signed its envelopes."""
    if started_at := data.get("started_at"):
        environment.started_at = min(environment.started_at, started_at)
        environment.stats.total.start_time = environment.started_at


def start_load(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    options = environment.parsed_options
    if not options.worker and (environment.host or None) != environment.profile_host:
        raise StopTest("the host cannot be changed in the web UI: restart with -H")
    environment.started_at = math.inf
    if not options.master:
        environment.load = Load(environment.load_directory, environment.runner.worker_index)
        if UsageUser.__name__ in options.user_classes:  # before the run's clock starts
            environment.load.usage_events.wait_for_prices()
        environment.load.start(options.singles, options.bulks)
        environment.stats.reset_all()  # so that the rates exclude signing


def stop_load(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    if hasattr(environment, "load"):
        environment.load.stop()


def save_before_checks(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    environment.events.quit.add_listener(partial(finish_stopping, environment))


def finish_stopping(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    """Saves the payments if Locust has killed `stop_load`, as it does when two stops overlap."""
    if hasattr(environment, "load") and not environment.load.movements.is_complete:
        environment.load.stop()


def add_listeners(consumer: type[User]) -> None:
    """Connects this module to Locust. `--consumers` sets the number of `consumer` users."""
    runners.HEARTBEAT_LIVENESS = MAX_MISSED_HEARTBEATS
    events.init_command_line_parser.add_listener(add_options)
    events.init.add_listener(save_before_checks)
    events.init.add_listener(report_whole_run)
    stop_gracefully(prepare=find_load)
    events.init.add_listener(require_requests)
    events.test_start.add_listener(partial(count_users, consumer))
    events.test_start.add_listener(start_load)
    events.test_stop.add_listener(stop_load)
