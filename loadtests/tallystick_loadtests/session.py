"""Manages a benchmark's cluster, its test data and its measurements.

Example:
    with Session.open(directory, nodes=3, profile=Profile.BULK, screen=screen) as session:
        step = session.step(seconds=20)
        session.stop()
        lost = session.lost()

Opening a session creates a cluster on a real disk, with mutual TLS and funded accounts for the
profile. Each step signs its messages before its clock starts. At the end, once all nodes have
caught up, every acknowledged envelope is looked up in one stopped node's store.
"""

import math
import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

import uvloop
from tallystick_core import Kernel

from tallystick_cluster.funded_principals import FUNDS, Population, plan_population
from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_ledger.ids import NS_PER_S
from tallystick_loadtests import phase_latencies as phases
from tallystick_loadtests.catch_up import wait_for_all
from tallystick_loadtests.channels import with_channels
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.distance.network import Network
from tallystick_loadtests.drivers import Driver
from tallystick_loadtests.drivers.callers import CallerDriver
from tallystick_loadtests.drivers.clients import ClientsDriver, UnbatchedDriver
from tallystick_loadtests.drivers.events import EventsDriver
from tallystick_loadtests.drivers.metered import MeteredDriver
from tallystick_loadtests.drivers.reads import ReadsDriver, WatchedDriver
from tallystick_loadtests.drivers.stream import StreamDriver
from tallystick_loadtests.drivers.unary import UnaryDriver
from tallystick_loadtests.durability_check import AcknowledgedEnvelopes, read_stored
from tallystick_loadtests.errors import BenchError
from tallystick_loadtests.hardware_probes import Machine, probe, require_disk
from tallystick_loadtests.profiles import (
    CALL_PROFILES,
    CLIENT_COUNT,
    CLIENT_PROFILES,
    PAGE_RECORDS,
    PAYEES,
    READ_PROFILES,
    SHAPES,
    Profile,
)
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.rate_card_setup import with_cards, with_mandates
from tallystick_loadtests.resource_usage import Usage
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Backlog, Pacer
from tallystick_loadtests.setup import apply_plan, cluster_target, submit_messages, submit_plan
from tallystick_loadtests.signing import Signers, single_messages

# The node whose store is checked at the end. All stores are equal by then.
READ_NODE: Final = 1
START_TIMEOUT_S: Final = 60.0
_STREAMED: Final = frozenset(Profile) - {
    Profile.UNARY,
    Profile.CALLERS,
    Profile.LONE,
    Profile.EVENTS,
    *CALL_PROFILES,
    *CLIENT_PROFILES,
    *READ_PROFILES,
}


def start_cluster(directory: Path, *, nodes: int, network: Network | None = None) -> ClusterLayout:
    """Creates and starts a cluster, stopping its nodes again if startup fails.

    `directory` must not contain a cluster yet.

    Raises:
        UnsuitableDiskError: The directory is on a memory file system.
        ClusterError: The cluster could not be created or started.
    """
    require_disk(directory)
    layout = create_cluster(directory, node_count=nodes, now_ns=time.time_ns())
    if network is not None:
        network.add_cluster(layout)
    try:
        start_all(layout, START_TIMEOUT_S)
    except BaseException:
        stop_nodes(layout)
        raise
    return layout


@contextmanager
def running_cluster(directory: Path, *, nodes: int, rtt_ms: int = 0) -> Iterator[ClusterLayout]:
    """Runs a new cluster, with `rtt_ms` between its nodes and no delay for clients."""
    with ExitStack() as stack:
        network = stack.enter_context(Network(rtt_ms)) if rtt_ms else None
        layout = start_cluster(directory, nodes=nodes, network=network)
        stack.callback(stop_nodes, layout)
        yield layout


@dataclass(frozen=True, slots=True)
class Settings:
    """The parameters of one benchmark run.

    Attributes:
        nodes: Number of nodes in the cluster.
        profile: The workload.
        seconds: Duration of each measurement.
        transfers_per_s: The offered rate, or None for a closed loop.
        with_phases: Whether to report the nodes' per-phase latencies.
        rtt_ms: The round trip added between the nodes.
    """

    nodes: int
    profile: Profile
    seconds: float
    transfers_per_s: float | None = None
    with_phases: bool = False
    rtt_ms: int = 0

    def __post_init__(self) -> None:
        """Rejects a fixed rate for a profile that does not support one, and a distance for a
        single node.
        """
        if self.rtt_ms and self.nodes == 1:
            raise BenchError("--rtt-ms is the round trip between nodes; use --nodes 2 or more")
        if self.transfers_per_s is not None and not SHAPES[self.profile].supports_open_loop:
            able = ", ".join(
                profile for profile, shape in SHAPES.items() if shape.supports_open_loop
            )
            raise BenchError(
                f"the profile {self.profile} does not support --rate; use one of: {able}"
            )


@dataclass(frozen=True, slots=True)
class RawMeasurement:
    """The raw results of one timed measurement. `phases` has each node's latency statistics per
    processing phase (see phase_latencies.py).

    `arrears` is None for a closed loop. `raw` is the outcome without the SDK, for `lone` only.
    """

    outcome: Outcome
    before: Usage
    after: Usage
    phases: dict[str, dict[str, dict[str, float]]]
    arrears: Backlog | None
    raw: Outcome | None


@dataclass
class Session:
    """A running, populated cluster on which measurements can be taken."""

    layout: ClusterLayout
    profile: Profile
    population: Population
    signers: Signers
    screen: Screen
    acknowledged: AcknowledgedEnvelopes = field(default_factory=AcknowledgedEnvelopes)
    caught_up_s: float = 0.0
    vouchers_verified: dict[str, int] = field(default_factory=dict)
    _prepared: int = 0
    _answered_at_s: float = 0.0

    @classmethod
    @contextmanager
    def open(
        cls,
        directory: Path,
        nodes: int,
        profile: Profile,
        screen: Screen,
        *,
        funds: int = FUNDS,
        rtt_ms: int = 0,
    ) -> Iterator[Self]:
        """Starts a cluster with a benchmark profile's test data, and stops it when the `with` block
        exits.

        `directory` must not contain a cluster yet. `funds` is each account's initial balance.

        Raises:
            BenchError: The directory is not on a real disk, or the setup was rejected.
            ClusterError: The cluster could not be created or started.
        """
        with ExitStack() as stack:
            with screen.phase("starting the nodes"):
                layout = stack.enter_context(running_cluster(directory, nodes=nodes, rtt_ms=rtt_ms))
            shape = SHAPES[profile]
            with screen.phase("creating and funding accounts"):
                plan = plan_population(
                    layout.ledger_id,
                    layout.operator_key,
                    parties=shape.parties,
                    accounts_each=shape.accounts_each,
                    funds=funds,
                )
                if profile is Profile.VOUCHERS:
                    plan = with_channels(plan, PAYEES, funds // 2)
                if profile is Profile.USAGE:
                    plan = with_cards(plan, PAYEES)
                if profile is Profile.EVENTS:
                    plan = with_cards(plan, 1)
                if profile is Profile.MANDATES:
                    plan = with_mandates(plan)
                submit_plan(layout, plan)
                if profile in CALL_PROFILES:  # last, or the setup could outlast the card's notice
                    plan = with_cards(replace(plan, groups=()), 1)
                    submit_plan(layout, plan)
                if profile is Profile.HISTORY:  # each block has a payment of every account
                    blocks = (
                        single_messages(seed, plan.population, CLIENT_COUNT, in_turn=True)
                        for seed in range(PAGE_RECORDS)
                    )
                    submit_messages(layout, map(b"".join, blocks))
            with Signers() as signers:
                yield cls(layout, profile, plan.population, signers, screen)

    def machine(self) -> Machine:
        with self.screen.phase("measuring the machine"):
            shape = SHAPES[Profile.PACKED]
            plan = plan_population(
                self.population.ledger_id,
                self.layout.operator_key,
                parties=shape.parties,
                accounts_each=shape.accounts_each,
            )
            kernel = Kernel(self.layout.genesis)
            apply_plan(kernel, plan)
            (message,) = self.signers.prepare(Profile.PACKED, plan.population, 1)
            return probe(self.layout.directory, kernel, message, time.time_ns())

    # -- timed parts -----------------------------------------------------------------------------

    def step(self, seconds: float, transfers_per_s: float | None = None) -> RawMeasurement:
        """Runs one measurement, at `transfers_per_s` or else as fast as possible.

        Messages are signed before the clock starts.

        Raises:
            NodeUnresponsiveError: A node is unreachable.
        """
        interval_s = None
        if transfers_per_s is not None:
            interval_s = SHAPES[self.profile].transfers_per_message / transfers_per_s
        messages = self._messages(seconds, interval_s)
        self._wait_for_prices()
        target = cluster_target(self.layout)
        before, scraped = Usage.of(self.layout), phases.scrape(self.layout)
        pacer = Pacer(
            seconds=seconds / 2 if self.profile is Profile.LONE else seconds,
            interval_s=interval_s,
            limit=len(messages) or None,
        )

        def exclude_handshakes() -> None:
            nonlocal before
            before = Usage.of(self.layout)

        driver = self._driver(target, messages, pacer, exclude_handshakes)
        outcome = self._drive(driver, pacer, seconds)
        after, scraped_after = Usage.of(self.layout), phases.scrape(self.layout)
        raw = None
        if self.profile is Profile.LONE:
            pacer = Pacer(seconds=seconds / 2, limit=len(messages))
            raw = self._drive(UnaryDriver(target, messages, 1), pacer, seconds)
            self.acknowledged.add(raw, messages)
        self.acknowledged.add(outcome, messages)
        return RawMeasurement(
            outcome,
            before,
            after,
            phases.figures(scraped_after, scraped),
            pacer.arrears() if pacer.is_open else None,
            raw,
        )

    def _messages(self, seconds: float, interval_s: float | None) -> list[bytes]:
        messages_per_s = SHAPES[self.profile].messages_per_s
        count = math.ceil(seconds * messages_per_s if interval_s is None else seconds / interval_s)
        if not messages_per_s:
            return []
        first, count = self._prepared, max(1, count)
        self._prepared += count
        payers = self.population
        if self.profile is Profile.WATCHES:
            payers = replace(payers, parties=payers.parties[:CLIENT_COUNT])
        with self.screen.progress("signing", count) as update:
            return self.signers.prepare(self.profile, payers, count, update, first=first)

    def _wait_for_prices(self) -> None:
        offers = self.population.offers
        if offers is not None:
            with self.screen.phase("waiting for the rate cards to take effect"):
                time.sleep(max(0.0, (offers.priced_from_ns - time.time_ns()) / NS_PER_S))

    def _driver(
        self,
        target: TargetCluster,
        messages: list[bytes],
        pacer: Pacer,
        on_connected: Callable[[], None],
    ) -> Driver:
        shape = SHAPES[self.profile]
        window = shape.open_window if pacer.is_open else shape.window
        if self.profile in _STREAMED:
            return StreamDriver(target, messages, window)
        if self.profile in (*CLIENT_PROFILES, Profile.UNBATCHED):
            return self._clients_driver(target, messages, on_connected)
        if self.profile in READ_PROFILES:
            return ReadsDriver(target, self.population, self.profile, on_connected)
        if self.profile is Profile.UNARY:
            return UnaryDriver(target, messages, window)
        return self._sdk_driver(target, window, on_connected)

    def _sdk_driver(
        self, target: TargetCluster, window: int, on_connected: Callable[[], None]
    ) -> Driver:
        if self.profile in CALL_PROFILES:
            mandates = self.population.mandates
            metered = MeteredDriver(
                target, self.population, window, mandates=mandates, batch_holds=bool(mandates)
            )
            on_connected()  # its keys are ready
            return metered
        generator = random.Random()  # noqa: S311 - not a secret
        if self.profile is Profile.EVENTS:
            return EventsDriver(target, self.population.parties[0], generator, on_connected)
        return CallerDriver(
            target, self.population.parties, window, generator, len(self.acknowledged.ids)
        )

    def _clients_driver(
        self, target: TargetCluster, messages: list[bytes], on_connected: Callable[[], None]
    ) -> Driver:
        if self.profile is Profile.UNBATCHED:
            return UnbatchedDriver(target, messages, self.profile, on_connected)
        clients = ClientsDriver(target, messages, self.profile, on_connected)
        watchers = self.population.parties[CLIENT_COUNT:]
        return WatchedDriver(target, self.population, watchers, clients) if watchers else clients

    def _drive(self, driver: Driver, pacer: Pacer, seconds: float) -> Outcome:
        # With a socket for each client, the event loop is much of the load tool's cost.
        has_sockets = self.profile in (*CLIENT_PROFILES, *READ_PROFILES, Profile.UNBATCHED)
        loop_factory = uvloop.new_event_loop if has_sockets else None
        with self.screen.clock("settling", seconds):
            run_interruptible(driver.run(pacer), loop_factory)
        self._answered_at_s = time.perf_counter()
        return driver.outcome

    # -- the end ---------------------------------------------------------------------------------

    def stop(self) -> None:
        """Waits for all nodes to catch up, then stops them.

        Sets `caught_up_s` to the time from the last response until all nodes had caught up. For the
        vouchers profile, also sets `vouchers_verified`.

        Raises:
            NotCaughtUpError: A node stays unreachable or behind.
            OSError: A node's metrics port is unreachable.
        """
        with self.screen.phase("catching up"):
            wait_for_all(self.layout)
            self.caught_up_s = time.perf_counter() - self._answered_at_s
            if self.profile is Profile.VOUCHERS:
                self.vouchers_verified = phases.vouchers_verified(self.layout)
        stop_nodes(self.layout)

    def count_lost(self) -> int:
        """Returns the number of acknowledged envelopes missing from a stopped node's log."""
        with self.screen.phase("reading back"):
            stored = read_stored(self.layout.node_directory(READ_NODE))
            return stored.lost(self.acknowledged)
