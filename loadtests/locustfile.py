"""Locust load test with pre-signed transfers, and with consumers that use the SDK.

Usage:

    make locust                                     starts its own cluster; 30 s, headless
    locust -f loadtests/locustfile.py --headless …  the same, with Locust's own options
    locust -f loadtests/locustfile.py -H PROFILE …  tests a running ledger, with an operator's key

Set `TALLYSTICK_LOAD_DIR` to test a ledger that was prepared in that directory instead. This is
required for multiple processes. A single process checks all balances at the end.

`TransferUser` submits single-transfer envelopes back to back, or at `--user-rate`. `BulkUser`
submits one envelope of 8,190 transfers per second. Envelopes are signed before the first user
starts. `ConsumerUser` reserves, captures real usage, and reads its balance and history.
`--steps 8,16,32` increases the number of users in steps. See loadtests/README.md for running on
several machines.

In each process, the consumers share one SDK client, and the other users one gRPC channel. gRPC runs
on gevent here, so do not use asyncio.
"""

import math
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import gevent

# With fork support, gRPC restarts its poller in a forked child on a closed file descriptor, which
# crashes the child before exec (grpc/grpc#43055; 29 of 150 tries). Children here only exec.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "false"

from grpc.experimental import gevent as grpc_gevent

grpc_gevent.init_gevent()

from locust import LoadTestShape, User, constant_throughput, events, task  # noqa: E402
from locust.exception import StopTest  # noqa: E402

from tallystick_loadtests.errors import BenchError, SetupFailedError  # noqa: E402
from tallystick_loadtests.response_counts import header_digests  # noqa: E402
from tallystick_loadtests.swarm.client import (  # noqa: E402
    NoAnswerError,
    NotAcceptedError,
    SwarmClient,
)
from tallystick_loadtests.swarm.consumer import Consumers  # noqa: E402
from tallystick_loadtests.swarm.directory import (  # noqa: E402
    DIRECTORY_VARIABLE,
    LoadDirectory,
    WorkerStats,
)
from tallystick_loadtests.swarm.empty_runs import require_requests  # noqa: E402
from tallystick_loadtests.swarm.envelope_pool import Pool, bulk_pool, single_pool  # noqa: E402
from tallystick_loadtests.swarm.local_cluster import TemporaryLoad, refresh, verify  # noqa: E402
from tallystick_loadtests.swarm.money import BalanceChanges  # noqa: E402

BULKS_PER_USER_PER_S = 1.0
USERS_PER_CONSUMER = 8


class Load:
    """The envelope pools, client and counters that one worker's Locust users share."""

    def __init__(self, directory: LoadDirectory) -> None:
        self.directory = directory
        self.singles = single_pool(directory.population)
        self.bulks = bulk_pool(directory.population)
        self.client = SwarmClient(directory.target, gevent.sleep, partial(refresh, directory))
        self.acknowledged: list[bytes] = []
        self.movements = BalanceChanges()
        self.consumers = Consumers(directory, self.movements)
        self.transfers = 0
        self.started_at: float | None = None  # Unix time, once the envelopes are signed
        self._started_s = self._cpu_s = 0.0

    def start(self, singles: int, bulks: int) -> None:
        """Pre-signs the given numbers of single and bulk envelopes, and starts timing the run."""
        self.singles.fill(singles, _yield_to_gevent)
        self.bulks.fill(bulks, _yield_to_gevent)
        self._started_s, self._cpu_s = time.perf_counter(), time.process_time()
        self.started_at = time.time()

    def submit(self, message: bytes) -> int:
        """Submits an envelope, records its acknowledgement and returns the response size."""
        self.movements.undecided.add(message)  # and stays so if Locust kills this user
        try:
            answer = self.client.submit(message)
        except NotAcceptedError as error:
            if not isinstance(error, NoAnswerError):
                self.movements.undecided.remove(message)
            raise
        self.movements.paid(message)
        self.acknowledged += header_digests(message)
        self.transfers += int.from_bytes(message[12:16], "little")
        return len(answer.outcomes) + len(answer.results)

    def stop(self) -> None:
        """Writes the worker's statistics and acknowledged envelopes to the load directory."""
        self.consumers.close()
        pools = (self.singles, self.bulks)
        late = sum(pool.signed_late for pool in pools)
        told = WorkerStats(
            signed=sum(pool.signed for pool in pools) - late,
            signed_late=late,
            cpu_s=time.process_time() - self._cpu_s,
            wall_s=time.perf_counter() - self._started_s,
            transfers=self.transfers,
        )
        self.directory.write_stats(told, self.acknowledged)
        self.movements.write(self.directory.path)


def _yield_to_gevent() -> None:
    gevent.sleep(0.001)  # sleep(0) would starve timers, including the worker's heartbeats


class LedgerUser(User):
    abstract = True
    pace: Callable[[Any], float] | None = None

    @property
    def load(self) -> Load:
        load: Load = self.environment.load
        return load

    def wait_time(self) -> float:
        """Returns the delay needed to keep to `--user-rate`, or 0 if it is not set."""
        rate = self.environment.parsed_options.user_rate
        if not rate:
            return 0.0
        if self.pace is None:
            self.pace = constant_throughput(rate)
        return self.pace(self)

    def report(self, name: str, started_s: float, length: int, problem: Exception | None) -> None:
        self.environment.events.request.fire(
            request_type="grpc",
            name=name,
            response_time=(time.perf_counter() - started_s) * 1000,
            response_length=length,
            exception=problem,
            context={},
        )


class PresignedUser(LedgerUser):
    abstract = True
    request_name = ""

    def pool(self) -> Pool:
        raise NotImplementedError

    @task
    def submit(self) -> None:
        """Submits one envelope and reports its latency to Locust."""
        message = self.pool().take()
        started_s = time.perf_counter()
        try:
            self.report(self.request_name, started_s, self.load.submit(message), None)
        except NotAcceptedError as error:
            self.report(self.request_name, started_s, 0, error)


class TransferUser(PresignedUser):
    """A Locust user that sends one transfer per envelope."""

    request_name = "transfer"

    def pool(self) -> Pool:
        return self.load.singles


class ConsumerUser(LedgerUser):
    """A Locust user that pays for requests with holds, and reads its account, through the SDK."""

    @task
    def consume(self) -> None:
        self.load.consumers.consume(self._timed)

    @contextmanager
    def _timed(self, name: str) -> Iterator[None]:
        started_s = time.perf_counter()
        try:
            yield
        except Exception as error:
            self.report(name, started_s, 0, error)
            raise
        self.load.transfers += name == "capture"
        self.report(name, started_s, 0, None)


class BulkUser(PresignedUser):
    """A Locust user that sends one envelope of 8,190 transfers per second."""

    request_name = "bulk"
    wait_time = constant_throughput(BULKS_PER_USER_PER_S)

    def pool(self) -> Pool:
        return self.load.bulks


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


def count_users(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    """Applies `--bulk-users` and `--consumers`, which the web UI may have changed."""
    options = environment.parsed_options
    # A bulk user adds 1 MiB a second to the log for ever, so a running ledger gets none unasked.
    is_wanted = not environment.profile_host or BulkUser.__name__ in options.user_classes
    consumers = (options.num_users or 0) // USERS_PER_CONSUMER
    if ConsumerUser.__name__ in options.user_classes:
        consumers = max(consumers, 1)
    if options.user_classes == [ConsumerUser.__name__]:
        consumers = options.num_users or 1
    # Locust falls back on the weight if the count is 0.
    BulkUser.fixed_count = BulkUser.weight = _count("--bulk-users", options.bulk_users, is_wanted)
    ConsumerUser.fixed_count = _count("--consumers", options.consumers, consumers)
    ConsumerUser.weight = ConsumerUser.fixed_count


def _count(name: str, value: object, default: int) -> int:
    given = "" if value is None else str(value)  # the web UI sends text
    if given and not given.isdecimal():
        raise StopTest(f"invalid {name}: {given}; expected 0 or more")
    return int(given or default)


def find_load(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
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
                environment.events.quit.add_listener(partial(leave, partial(verify, load)))
        else:
            own = TemporaryLoad.start(host)
            environment.load_directory = own.load
            environment.events.quit.add_listener(partial(leave, own.finish))
    except BenchError as error:
        sys.stderr.write(f"locust: {error}\n")
        sys.exit(1)
    if options.master:
        environment.events.worker_report.add_listener(partial(exclude_signing, environment))
    elif options.worker:
        environment.events.report_to_master.add_listener(partial(report_start, environment))


def leave(check: Callable[[], int], **_: object) -> None:
    if code := check():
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
        environment.load = Load(environment.load_directory)
        environment.load.start(options.singles, options.bulks)
        environment.stats.reset_all()  # so that the rates exclude signing


def stop_load(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    if hasattr(environment, "load"):
        environment.load.stop()


events.init_command_line_parser.add_listener(add_options)
events.init.add_listener(find_load)
events.init.add_listener(require_requests)
events.test_start.add_listener(count_users)
events.test_start.add_listener(start_load)
events.test_stop.add_listener(stop_load)
