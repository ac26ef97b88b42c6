"""Registers planted faults and the checks that must detect them.

    @planted(says="voted for", scene=elections.a_voter_restarts)
    def a_start_forgets_the_vote(patch: pytest.MonkeyPatch) -> None:
        patch.setattr(...)

A fault patches a bug into the product. A scene must find it, or random simulation must find it
within a given number of seeds. `says` matches the message of the check that should detect it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import pytest
from tests.simulator.simulation import Scene

Plant = Callable[[pytest.MonkeyPatch], None]


@dataclass(frozen=True, slots=True)
class Fault:
    """A planted fault and the way to detect it.

    Attributes:
        plant: Patches the bug into the product.
        says: A regular expression for the message of the check that detects it.
        scene: The scene that finds it.
        seeds: Without a scene, the maximum number of random seeds needed to find it.
        rtt_ms: The distance at which the scene finds it.
    """

    plant: Plant
    says: str
    scene: Scene | None
    seeds: int
    rtt_ms: int

    @property
    def name(self) -> str:
        return self.plant.__name__.replace("_", " ")


FAULTS: Final[list[Fault]] = []


def planted(
    *, says: str, scene: Scene | None = None, seeds: int = 0, rtt_ms: int = 0
) -> Callable[[Plant], Plant]:
    """Registers the decorated function as a `Fault`."""

    def add(plant: Plant) -> Plant:
        FAULTS.append(Fault(plant, says, scene, seeds, rtt_ms))
        return plant

    return add
