"""Runs many random fault simulations, and reports which planted faults they find.

python -m tests.simulator --seeds 2000
python -m tests.simulator --seed 7 --trace
python -m tests.simulator --scenes         # the scripted scenes, and the fault that each finds
python -m tests.simulator --faults 50      # try each fault with up to 50 seeds
python -m tests.simulator --power-cuts 200 # on all nodes, while nodes join and leave
"""

import argparse
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from multiprocessing import get_context
from typing import Final, NamedTuple

import pytest
from tests.simulator.checks import Violation
from tests.simulator.collected import FAULTS, SCENES
from tests.simulator.faults.planting import Fault
from tests.simulator.founding import found
from tests.simulator.power_cuts import PowerCuts
from tests.simulator.simulation import Simulation
from tests.simulator.trouble import Trouble, profile_of

_SEEDS_A_PROCESS: Final = 50


def play(seed: int, nodes: int, seconds: float, **network: float) -> tuple[Simulation, str]:
    """Runs a seed and returns the violation, if any."""
    founded = found(nodes)
    simulation = Simulation(seed, founded.ledger, founded, **network)
    try:
        simulation.run(Trouble(profile_of(seed), seconds))
    except Violation as violation:
        return simulation, str(violation)
    return simulation, ""


def play_many(seeds: range, nodes: int, seconds: float, *, traces: bool, **network: float) -> int:
    """Runs seeds, prints a table, and returns the number that failed."""
    seen, simulated_s, spent_s, failed = Counter[str](), 0.0, 0.0, 0
    play_one = partial(_play_one, nodes=nodes, seconds=seconds, trace=traces, **network)
    for played in _played(seeds, play_one):
        seen += played.seen
        simulated_s += played.simulated_s
        spent_s += played.spent_s
        failed += bool(played.violation)
        if traces:
            print(played.trace)
        if played.violation:
            name = profile_of(played.seed).name
            print(f"seed {played.seed}, {name}: {played.violation}", flush=True)
    print(f"seeds            {len(seeds):,}, {failed} failed")
    print(f"simulated        {simulated_s / 3600:.2f} h, {nodes} nodes")
    print(f"speed            {simulated_s / spent_s:.0f} times real time on each core")
    for name, count in sorted(seen.items()):
        print(f"{name:<16} {count:,}")
    return failed


class _Played(NamedTuple):
    """The result of running one seed."""

    seed: int
    violation: str
    seen: Counter[str]
    simulated_s: float
    spent_s: float
    trace: str


def _play_one(seed: int, nodes: int, seconds: float, *, trace: bool, **network: float) -> _Played:
    began_s = time.process_time()
    simulation, violation = play(seed, nodes, seconds, **network)
    simulated_s = simulation.loop.time() - found(nodes).ended_s
    spent_s = time.process_time() - began_s
    told = str(simulation.trace) if trace else ""
    return _Played(seed, violation, simulation.seen, simulated_s, spent_s, told)


def _played(seeds: range, play_one: "partial[_Played]") -> Iterator[_Played]:
    """Runs the seeds on all cores, in numerical order."""
    if len(seeds) == 1:
        yield play_one(seeds[0])
        return
    # Resources of a crashed simulated node stay open until the process exits.
    with get_context("fork").Pool(os.cpu_count(), maxtasksperchild=_SEEDS_A_PROCESS) as pool:
        yield from pool.imap(play_one, seeds)


def cut_power(count: int) -> int:
    """Runs power cut simulations, prints the failed seeds, and returns whether any failed."""
    seen, failed, seed = Counter[str](), 0, 0
    founded = found(3, PowerCuts.newcomers)
    while seen["power cuts"] < count:
        seed += 1
        simulation = Simulation(seed, founded.ledger, founded)
        try:
            simulation.run(PowerCuts())
        except Violation as violation:
            failed += 1
            print(f"seed {seed}: {violation}", flush=True)
        seen += simulation.seen
    print(f"power cuts       {seen['power cuts']}, {failed} of {seed} seeds failed")
    print(f"changes          {seen['changes of members']}")
    print(f"payments         {seen['Receipt']}")
    return int(failed > 0)


def seeds_to_find(fault: Fault, at_most: int, nodes: int, seconds: float) -> str:
    """Returns how many random seeds it takes to find a fault."""
    with pytest.MonkeyPatch.context() as patch:
        fault.plant(patch)
        for seed in range(1, at_most + 1):
            violation = play(seed, nodes, seconds)[1]
            if violation:
                return f"seed {seed}: {violation}"
    return f"not found in {at_most} seeds"


def print_scenes() -> None:
    """Prints each scripted scene and its purpose."""
    for scene in SCENES:
        story = " ".join((scene.__doc__ or "").split())
        print(f"{scene.__name__.replace('_', ' ')}\n    {story}")
        for fault in FAULTS:
            if fault.scene is scene:
                print(f"    finds: {fault.name}")


def main() -> int:
    """Runs the simulations and returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulator", description=__doc__)
    parser.add_argument("--seeds", type=int, default=24, help="how many, from 1 on")
    parser.add_argument("--seed", type=int, help="this one only")
    parser.add_argument("--nodes", type=int, default=3, help="1, 3 or 5")
    parser.add_argument("--seconds", type=float, default=30.0, help="of trouble in each seed")
    parser.add_argument("--rtt-ms", type=int, default=0, help="between all nodes and clients")
    parser.add_argument("--mbit-per-s", type=float, default=0, help="bandwidth of each link")
    parser.add_argument("--trace", action="store_true", help="print all that happened")
    parser.add_argument("--faults", type=int, help="look for planted faults with so many seeds")
    parser.add_argument("--power-cuts", type=int, help="of all nodes, while nodes join and leave")
    parser.add_argument("--scenes", action="store_true", help="print what is written, play nothing")
    options = parser.parse_args()
    if options.scenes:
        print_scenes()
        return 0
    if options.power_cuts:
        return cut_power(options.power_cuts)
    found(options.nodes)
    if options.faults:
        for fault in FAULTS:
            by = fault.scene.__name__.replace("_", " ") if fault.scene else "random trouble"
            told = seeds_to_find(fault, options.faults, options.nodes, options.seconds)
            print(f"{fault.name}\n    found by  {by}\n    at random {told}", flush=True)
        return 0
    first, count = (1, options.seeds) if options.seed is None else (options.seed, 1)
    seeds = range(first, first + count)
    network = {"rtt_ms": options.rtt_ms, "mbit_per_s": options.mbit_per_s}
    failed = play_many(seeds, options.nodes, options.seconds, traces=options.trace, **network)
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
