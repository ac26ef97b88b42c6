"""Runs the ledger and a baseline system alternately and compares their results.

The speed of a shared machine varies from minute to minute, so each run is compared with the
adjacent one, and the median ratio is reported. Every run gets a new cluster, which is deleted
before the next starts so that pending writes do not slow it down.
"""

import statistics
from collections.abc import Callable, Sequence
from dataclasses import asdict, astuple, dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tallystick_loadtests.baselines.baseline_interface import (
    BaselineName,
    Peer,
    RunStatistics,
    medians,
)
from tallystick_loadtests.baselines.etcd import Etcd
from tallystick_loadtests.baselines.postgres import Postgres
from tallystick_loadtests.errors import BenchError, InvalidRunError, UnsupportedProfileError
from tallystick_loadtests.hardware_probes import Machine, git_commit, processor
from tallystick_loadtests.profiles import Profile, operation_of
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.report import Report
from tallystick_loadtests.run import run
from tallystick_loadtests.session import Settings

PEERS: Final[dict[BaselineName, Callable[[Path], Peer]]] = {
    BaselineName.ETCD: lambda _directory: Etcd.find(),
    BaselineName.POSTGRES: Postgres.find,
}


@dataclass(frozen=True, slots=True)
class BaselineComparison:
    """One ledger run and the baseline run that immediately followed it."""

    ledger: Report
    peer: RunStatistics

    @property
    def ledger_results(self) -> RunStatistics:
        latency_ms = self.ledger.latency_ms
        return RunStatistics(self.ledger.transfers_per_s, latency_ms["p50"], latency_ms["p99"])

    @property
    def per_verification(self) -> float:
        """The ledger's throughput divided by the machine's signature verification rate."""
        return self.ledger.transfers_per_s / self.ledger.machine.verify_per_s


@dataclass(frozen=True, slots=True)
class Comparison:
    """The paired runs of the ledger and one baseline system under one profile."""

    profile: Profile
    beside: str
    pairs: tuple[BaselineComparison, ...]

    @property
    def medians(self) -> dict[str, RunStatistics]:
        """The median results of the ledger and the baseline, and their median ratios."""
        return {
            "ledger": medians([pair.ledger_results for pair in self.pairs]),
            "peer": medians([pair.peer for pair in self.pairs]),
            "ratio": medians([pair.ledger_results.ratio_to(pair.peer) for pair in self.pairs]),
        }

    @property
    def per_verification(self) -> float | None:
        """For the bulk profile, the median ratio of ledger throughput to signature verification
        rate. None for other profiles.
        """
        if self.profile is not Profile.BULK:
            return None
        return round(statistics.median(pair.per_verification for pair in self.pairs), 2)

    @property
    def leader_cpu_us(self) -> float | None:
        """The median processor time of the ledger's leader for a transfer, if known."""
        known = [each for pair in self.pairs if (each := pair.ledger.leader_cpu_us_per_transfer)]
        return statistics.median(known) if known else None

    def as_json(self) -> dict[str, object]:
        content: dict[str, object] = {"profile": self.profile, "beside": self.beside}
        content |= {name: asdict(figures) for name, figures in self.medians.items()}
        if self.per_verification is not None:
            content["per_verification"] = self.per_verification
        content["pairs"] = [
            {"ledger": pair.ledger.as_json(), "peer": asdict(pair.peer)} for pair in self.pairs
        ]
        return content


@dataclass(frozen=True, slots=True)
class Comparisons:
    nodes: int
    seconds: float
    comparisons: tuple[Comparison, ...]

    @property
    def machine(self) -> Machine:
        """The median machine measurements across all runs."""
        runs = [pair.ledger.machine for each in self.comparisons for pair in each.pairs]
        return Machine(*map(statistics.median, zip(*map(astuple, runs), strict=True)))

    def as_json(self) -> dict[str, object]:
        return {
            "nodes": self.nodes,
            "seconds": self.seconds,
            "processor": processor(),
            "machine": asdict(self.machine),
            "git_commit": git_commit(),
            "comparisons": [each.as_json() for each in self.comparisons],
        }


def compare(
    names: Sequence[BaselineName],
    profile: Profile | None,
    directory: Path,
    screen: Screen,
    *,
    settings: Settings,
    pairs: int,
) -> Comparisons:
    """Benchmarks the ledger and each baseline alternately, `pairs` times per profile.

    `profile` replaces the profile in `settings`, and None runs all that each baseline supports.
    `directory` is scratch space on a real disk.

    Raises:
        BenchError: A baseline is missing, unsupported or failed, or a run was invalid.
        ClusterError: A ledger cluster could not be created or started.
    """
    if BaselineName.POSTGRES in names and (settings.rtt_ms or settings.transfers_per_s):
        raise BenchError("--beside postgres cannot be combined with --rate or --rtt-ms")
    directory = directory.resolve()  # the programs run in other working directories
    plan = [
        (peer, each)
        for peer in _find_baselines(names, directory)
        for each in _profiles_to_run(peer, profile)
    ]
    return Comparisons(
        settings.nodes,
        settings.seconds,
        tuple(
            Comparison(
                each,
                peer.title,
                tuple(
                    _run_pair(peer, replace(settings, profile=each), directory, screen)
                    for _ in range(pairs)
                ),
            )
            for peer, each in plan
        ),
    )


def _find_baselines(names: Sequence[BaselineName], directory: Path) -> list[Peer]:
    return [PEERS[name](directory) for name in dict.fromkeys(names)]


def _profiles_to_run(peer: Peer, profile: Profile | None) -> tuple[Profile, ...]:
    """Returns the profiles to run, raising `UnsupportedProfileError` for an unsupported one."""
    if profile is None:
        return peer.profiles
    if profile not in peer.profiles:
        raise UnsupportedProfileError(
            f"{peer.title} does not support the profile {profile}; use --profile with one of: "
            f"{', '.join(peer.profiles)}"
        )
    return (profile,)


def _run_pair(
    peer: Peer, settings: Settings, directory: Path, screen: Screen
) -> BaselineComparison:
    with TemporaryDirectory(prefix="ledger-", dir=directory, ignore_cleanup_errors=True) as place:
        report = run(settings, Path(place), screen)
    if report.lost:
        raise InvalidRunError(f"{report.lost} acknowledged envelopes were lost")
    with (
        TemporaryDirectory(prefix="peer-", dir=directory, ignore_cleanup_errors=True) as place,
        screen.phase(peer.title),
    ):
        figures = peer.measure(settings, Path(place))
    pair = BaselineComparison(report, figures)
    screen.print_line(
        f"{settings.profile}: {pair.ledger_results.transfers_per_s:,.0f} "
        f"{operation_of(settings.profile)}s/s, {peer.title} {figures.transfers_per_s:,.0f}"
    )
    return pair
