"""The base class of the Locust users, and the users that send envelopes or usage events.

In each process, the users of the SDK share one client, and the other users one gRPC channel.
Envelopes are signed before the first user starts.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import gevent
from locust import User, constant_throughput, task

from tallystick import TallystickError
from tallystick_loadtests.errors import WrongMoneyError
from tallystick_loadtests.response_counts import header_digests
from tallystick_loadtests.swarm.client import (
    NoAnswerError,
    NotAcceptedError,
    SwarmClient,
)
from tallystick_loadtests.swarm.consumer import Consumers
from tallystick_loadtests.swarm.directory import (
    LoadDirectory,
    WorkerStats,
)
from tallystick_loadtests.swarm.envelope_pool import Pool, bulk_pool, single_pool
from tallystick_loadtests.swarm.local_cluster import refresh
from tallystick_loadtests.swarm.money import BalanceChanges
from tallystick_loadtests.swarm.usage_events import REPEATED_EVENTS, UsageEvents
from tallystick_loadtests.swarm.whole_runs import counting_interruption

BULKS_PER_USER_PER_S = 1.0


class Load:
    """The envelope pools, client and counters that one worker's Locust users share."""

    def __init__(self, directory: LoadDirectory, worker_index: int = 0) -> None:
        self.directory = directory
        self.singles = single_pool(directory.population)
        self.bulks = bulk_pool(directory.population)
        self.client = SwarmClient(directory.target, partial(refresh, directory))
        self.acknowledged: list[bytes] = []
        self.movements = BalanceChanges(is_complete=False)
        self.consumers = Consumers(directory)
        self.provider = directory.population.parties[-1]
        self.usage_events = UsageEvents(self.consumers.client, self.provider, worker_index)
        self.transfers = self.bulk_transfers = 0
        self.started_at: float | None = None  # Unix time, once the envelopes are signed
        self._started_s = self._cpu_s = 0.0

    def start(self, singles: int, bulks: int) -> None:
        """Signs the quotes and so many single and bulk envelopes, and starts timing the run."""
        self.consumers.sign_quotes()
        self.singles.fill(singles, _yield_to_gevent)
        self.bulks.fill(bulks, _yield_to_gevent)
        self.movements.write(self.directory.path)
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
        count = int.from_bytes(message[12:16], "little")
        self.transfers += count
        if count > 1:
            self.bulk_transfers += count
        return len(answer.outcomes) + len(answer.results)

    def stop(self) -> None:
        """Writes the worker's statistics and acknowledged envelopes to the load directory."""
        self.client.close()
        self.consumers.close()
        if self.started_at is None:  # stopped while signing
            return
        pools = (self.singles, self.bulks)
        late = sum(pool.signed_late for pool in pools)
        stats = WorkerStats(
            signed=sum(pool.signed for pool in pools) - late,
            signed_late=late,
            cpu_s=time.process_time() - self._cpu_s,
            wall_s=time.perf_counter() - self._started_s,
            transfers=self.transfers,
            bulk_transfers=self.bulk_transfers,
        )
        self.directory.write_stats(stats, self.acknowledged)
        self.movements.is_complete = True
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

    @contextmanager
    def timed(self, name: str) -> Iterator[None]:
        """Reports a step's duration and its error, if any, and raises that error again."""
        started_s = time.perf_counter()
        try:
            with counting_interruption(self.environment, "grpc", name):
                yield
        except Exception as error:
            self.report(name, started_s, 0, error)
            raise
        self.load.transfers += name == "capture"
        self.report(name, started_s, 0, None)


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
            with counting_interruption(self.environment, "grpc", self.request_name):
                length = self.load.submit(message)
            self.report(self.request_name, started_s, length, None)
        except NotAcceptedError as error:
            self.report(self.request_name, started_s, 0, error)


class TransferUser(PresignedUser):
    """A Locust user that sends one transfer per envelope."""

    request_name = "transfer"

    def pool(self) -> Pool:
        return self.load.singles


class BulkUser(PresignedUser):
    """A Locust user that sends one envelope of 8,190 transfers per second."""

    request_name = "bulk"
    wait_time = constant_throughput(BULKS_PER_USER_PER_S)

    def pool(self) -> Pool:
        return self.load.bulks


class UsageUser(LedgerUser):
    """A billing worker that charges batches of usage events, some of which come twice.

    It runs only if the command line names it, because its prices need a minute's notice.
    """

    def on_start(self) -> None:
        self.load.usage_events.wait_for_prices()

    @task
    def charge(self) -> None:
        load = self.load
        events = load.usage_events.next_batch()
        deliveries = events + events[-REPEATED_EVENTS:]
        with suppress(TallystickError, WrongMoneyError), self.timed("events"):
            rows = load.movements.charge(load.consumers.client, load.provider, deliveries)
            if error := next((row.error for row in rows if row.error), None):
                raise error
            if (count := sum(not row.replayed for row in rows)) != len(events):
                raise WrongMoneyError(f"{len(events)} events were charged {count} times")
            load.transfers += len(events)
