"""The interface to a system that the ledger is compared with."""

import re
import statistics
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Protocol, Self

from tallystick_loadtests.profiles import Profile

_VERSION = re.compile(r"\d+(?:\.\w+)+")


class PeerName(StrEnum):
    """Systems that the ledger can be compared with."""

    ETCD = "etcd"
    POSTGRES = "postgres"


@dataclass(frozen=True, slots=True)
class Figures:
    """Rate and latencies of a run, or what those of one run are divided by those of another.

    Attributes:
        transfers_per_s: For etcd, puts.
        p50_ms, p99_ms: Of messages: in `bulk`, of a whole envelope or transaction.
    """

    transfers_per_s: float
    p50_ms: float
    p99_ms: float

    def over(self, other: Self) -> "Figures":
        """Each figure divided by the other's."""
        return _each(lambda pair: round(pair[0] / pair[1], 3), (self, other))


def medians(runs: Sequence[Figures]) -> Figures:
    """The median of each figure by itself."""
    return _each(lambda values: round(statistics.median(values), 3), runs)


def _each(combine: Callable[[tuple[float, ...]], float], runs: Sequence[Figures]) -> Figures:
    return Figures(*map(combine, zip(*map(astuple, runs), strict=True)))


class Peer(Protocol):
    """An installed system."""

    @property
    def title(self) -> str:
        """Its name and version."""

    @property
    def profiles(self) -> tuple[Profile, ...]:
        """The profiles that it supports."""

    def measure(self, profile: Profile, directory: Path, *, nodes: int, seconds: float) -> Figures:
        """Makes one run.

        Args:
            profile: One of `profiles`.
            directory: Empty, on a real disk; removed afterwards by the caller.
            nodes: Of the ledger: the peer keeps as many copies as a majority of them.
            seconds: Length of the timed part.

        Raises:
            PeerFailedError: One of its programs failed.
        """


def version_in(text: str) -> str:
    """The first version number in what a program says of itself."""
    found = _VERSION.search(text)
    return found[0] if found else "of unknown version"
