"""The ledger and its peers in turn: ledger, peer, ledger, peer, each on a new cluster.

A machine that others use, too, changes its speed from minute to minute. So a run is compared with
the one beside it, and the median of these ratios is what counts. Each cluster is removed before the
next one starts, so that what is still to be written does not slow that down.
"""

import statistics
from collections.abc import Callable, Sequence
from dataclasses import asdict, astuple, dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tallystick_loadtests.baselines.etcd import Etcd
from tallystick_loadtests.baselines.peer import Figures, Peer, PeerName, medians
from tallystick_loadtests.baselines.postgres import Postgres
from tallystick_loadtests.errors import InvalidRunError, PeerUnableError
from tallystick_loadtests.machine import Machine, git_commit, processor
from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.report import Report
from tallystick_loadtests.run import run
from tallystick_loadtests.session import Settings

PEERS: Final[dict[PeerName, Callable[[Path], Peer]]] = {
    PeerName.ETCD: lambda _directory: Etcd.find(),
    PeerName.POSTGRES: Postgres.find,
}


@dataclass(frozen=True, slots=True)
class Pair:
    """Two runs, one right after the other."""

    ledger: Report
    peer: Figures

    @property
    def of_ledger(self) -> Figures:
        """The figures of the ledger's report that are compared."""
        latency_ms = self.ledger.latency_ms
        return Figures(self.ledger.transfers_per_s, latency_ms["p50"], latency_ms["p99"])

    @property
    def per_verification(self) -> float:
        """Transfers in the time in which one thread verifies one signature."""
        return self.ledger.transfers_per_s / self.ledger.machine.verify_per_s


@dataclass(frozen=True, slots=True)
class Comparison:
    """All pairs of one profile beside one peer, which is given by name and version."""

    profile: Profile
    beside: str
    pairs: tuple[Pair, ...]

    @property
    def medians(self) -> dict[str, Figures]:
        """Of the ledger, of the peer, and of the ratios of the pairs."""
        return {
            "ledger": medians([pair.of_ledger for pair in self.pairs]),
            "peer": medians([pair.peer for pair in self.pairs]),
            "ratio": medians([pair.of_ledger.over(pair.peer) for pair in self.pairs]),
        }

    @property
    def per_verification(self) -> float | None:
        """Its median over the pairs; only of `bulk`, where one signature is for thousands."""
        if self.profile is not Profile.BULK:
            return None
        return round(statistics.median(pair.per_verification for pair in self.pairs), 2)

    def as_json(self) -> dict[str, object]:
        """With all single runs."""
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
    """The results of `--beside`."""

    nodes: int
    seconds: float
    comparisons: tuple[Comparison, ...]

    @property
    def machine(self) -> Machine:
        """The median of each figure over all runs of the ledger."""
        runs = [pair.ledger.machine for each in self.comparisons for pair in each.pairs]
        return Machine(*map(statistics.median, zip(*map(astuple, runs), strict=True)))

    def as_json(self) -> dict[str, object]:
        """The object that `--json` prints."""
        return {
            "nodes": self.nodes,
            "seconds": self.seconds,
            "processor": processor(),
            "machine": asdict(self.machine),
            "git_commit": git_commit(),
            "comparisons": [each.as_json() for each in self.comparisons],
        }


def compare(
    names: Sequence[PeerName],
    profile: Profile | None,
    directory: Path,
    screen: Screen,
    *,
    nodes: int,
    seconds: float,
    pairs: int,
) -> Comparisons:
    """Runs the ledger and its peers in turn.

    Args:
        names: The peers.
        profile: What is sent; None for all profiles that a peer supports.
        directory: On a real disk; nothing stays in it.
        screen: Shows the progress.
        nodes: Of the ledger's clusters.
        seconds: Length of each timed part.
        pairs: Of runs, for each peer and profile.

    Raises:
        BenchError: A peer is not installed, cannot do this or failed, or a run does not count.
        ClusterError: A cluster of the ledger could not be made or started.
    """
    directory = directory.resolve()  # programs run in places of their own
    plan = [(peer, each) for peer in _found(names, directory) for each in _able(peer, profile)]
    return Comparisons(
        nodes,
        seconds,
        tuple(
            Comparison(
                each,
                peer.title,
                tuple(
                    _pair(peer, Settings(nodes, each, seconds), directory, screen)
                    for _ in range(pairs)
                ),
            )
            for peer, each in plan
        ),
    )


def _found(names: Sequence[PeerName], directory: Path) -> list[Peer]:
    return [PEERS[name](directory) for name in dict.fromkeys(names)]


def _able(peer: Peer, profile: Profile | None) -> tuple[Profile, ...]:
    """The profiles to run beside a peer.

    Raises:
        PeerUnableError: It cannot do what was asked for.
    """
    if profile is None:
        return peer.profiles
    if profile not in peer.profiles:
        raise PeerUnableError(
            f"{peer.title} can do nothing like {profile}; beside it, --profile is one of: "
            f"{', '.join(peer.profiles)}"
        )
    return (profile,)


def _pair(peer: Peer, settings: Settings, directory: Path, screen: Screen) -> Pair:
    with TemporaryDirectory(prefix="ledger-", dir=directory, ignore_cleanup_errors=True) as place:
        report = run(settings, Path(place), screen)
    if report.lost:
        raise InvalidRunError(f"{report.lost} acknowledged envelopes are lost")
    with (
        TemporaryDirectory(prefix="peer-", dir=directory, ignore_cleanup_errors=True) as place,
        screen.phase(peer.title),
    ):
        figures = peer.measure(
            settings.profile, Path(place), nodes=settings.nodes, seconds=settings.seconds
        )
    pair = Pair(report, figures)
    screen.say(
        f"{settings.profile}: {pair.of_ledger.transfers_per_s:,.0f} transfers/s, "
        f"{peer.title} {figures.transfers_per_s:,.0f}"
    )
    return pair
