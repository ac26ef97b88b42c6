"""Runs a scripted scenario on a new simulated ledger."""

from tests.simulator.founding import found
from tests.simulator.simulation import Scene, Simulation


def play(scene: Scene, seed: int = 1, rtt_ms: int = 0, mbit_per_s: float = 0) -> None:
    founded = found(3, getattr(scene, "newcomers", 0))
    Simulation(seed, founded.ledger, founded, rtt_ms=rtt_ms, mbit_per_s=mbit_per_s).run(scene)
