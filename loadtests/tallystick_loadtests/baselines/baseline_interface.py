"""The interface and result type that all baseline systems share."""

import re
import statistics
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Protocol, Self

from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.session import Settings

_VERSION = re.compile(r"\d+(?:\.\w+)+")


class BaselineName(StrEnum):
    ETCD = "etcd"
    POSTGRES = "postgres"


@dataclass(frozen=True, slots=True)
class RunStatistics:
    """The throughput and latency of one run, or their ratios between two runs.

    For etcd, a put is a transfer. Latency is per message: in `bulk`, a whole envelope or
    transaction.
    """

    transfers_per_s: float
    p50_ms: float
    p99_ms: float

    def ratio_to(self, other: Self) -> "RunStatistics":
        return _combine_fields(lambda pair: round(pair[0] / pair[1], 3), (self, other))


def medians(runs: Sequence[RunStatistics]) -> RunStatistics:
    return _combine_fields(lambda values: round(statistics.median(values), 3), runs)


def _combine_fields(
    combine: Callable[[tuple[float, ...]], float], runs: Sequence[RunStatistics]
) -> RunStatistics:
    return RunStatistics(*map(combine, zip(*map(astuple, runs), strict=True)))


class Peer(Protocol):
    @property
    def title(self) -> str:
        """The system's name and version, for display."""

    @property
    def profiles(self) -> tuple[Profile, ...]:
        """The benchmark profiles that the system supports."""

    def measure(self, settings: Settings, directory: Path) -> RunStatistics:
        """Starts the system in `directory`, measures one profile and stops the system.

        Args:
            settings: The ledger's settings, with one of `profiles`. The system keeps at least as
                many copies as a majority of the ledger's nodes.
            directory: An empty directory on a real disk, which the caller removes.

        Raises:
            PeerFailedError: One of the system's programs failed.
        """


def parse_version(text: str) -> str:
    """Returns the first version number in a program's output."""
    found = _VERSION.search(text)
    return found[0] if found else "of unknown version"
