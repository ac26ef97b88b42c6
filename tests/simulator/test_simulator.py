"""Random fault simulations (see README.md). `python -m tests.simulator` runs more seeds."""

import pytest
from tests.simulator.founding import found
from tests.simulator.lost_disks import come_back, lose_disk, until_it_votes
from tests.simulator.power_cuts import CUTS, PowerCuts
from tests.simulator.scenes.recoveries import a_disk_is_lost_in_trouble
from tests.simulator.simulation import Simulation
from tests.simulator.trouble import PROFILES, Trouble, profile_of

pytestmark = pytest.mark.thorough


def play(
    seed: int,
    nodes: int = 3,
    seconds: float = 10.0,
    rtt_ms: int = 0,
    mbit_per_s: float = 0,
    **ways: bool,
) -> Simulation:
    """Runs a seed, which must pass all checks."""
    founded = found(nodes)
    simulation = Simulation(seed, founded.ledger, founded, rtt_ms=rtt_ms, mbit_per_s=mbit_per_s)
    simulation.run(Trouble(profile_of(seed), seconds, **ways))
    return simulation


@pytest.mark.extended
def test_the_same_seed_gives_the_same_trace() -> None:
    first, again, other = play(1), play(1), play(1 + len(PROFILES))
    assert first.trace.lines == again.trace.lines
    assert first.trace.digest == again.trace.digest != other.trace.digest


@pytest.mark.parametrize(
    "seed", range(len(PROFILES), 2 * len(PROFILES)), ids=lambda seed: profile_of(seed).name
)
def test_ledger_survives_random_faults(seed: int) -> None:
    assert play(seed, seconds=5.0).seen["Receipt"]


@pytest.mark.extended
@pytest.mark.parametrize(
    "rtt_ms",
    [
        pytest.param(30, marks=pytest.mark.extended),
        pytest.param(150, marks=pytest.mark.extended),
        300,
    ],
)
@pytest.mark.parametrize("nodes", [3, pytest.param(5, marks=pytest.mark.extended)])
def test_distant_ledger_survives_random_faults(nodes: int, rtt_ms: int) -> None:
    runs = [play(rtt_ms + each, nodes, 15.0, rtt_ms) for each in range(len(PROFILES))]
    assert all(each.seen["Receipt"] for each in runs)
    assert any(each.seen["reads"] for each in runs)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("nodes", "rtt_ms"), [(3, 150), pytest.param(5, 300, marks=pytest.mark.extended)]
)
def test_ledger_on_thin_links_survives_random_faults(nodes: int, rtt_ms: int) -> None:
    """The payments are small, so only links below the supported bandwidth build queues."""
    runs = [play(seed, nodes, 10.0, rtt_ms, mbit_per_s=0.2) for seed in range(len(PROFILES))]
    assert all(each.seen["Receipt"] for each in runs)


def lose_power(seeds: range) -> None:
    founded = found(3, PowerCuts.newcomers)
    for seed in seeds:
        simulation = Simulation(seed, founded.ledger, founded)
        simulation.run(PowerCuts())
        assert simulation.seen["power cuts"] == CUTS


@pytest.mark.extended
def test_ledger_survives_power_loss_during_membership_change() -> None:
    lose_power(range(1, 3))


@pytest.mark.extended
@pytest.mark.parametrize("first", range(100, 140, 10))
def test_ledger_survives_200_power_losses_during_membership_changes(first: int) -> None:
    lose_power(range(first, first + 10))


@pytest.mark.extended
@pytest.mark.parametrize("first", range(100, 130, 6))
@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_ledger_survives_long_random_fault_runs(nodes: int, first: int) -> None:
    for seed in range(first, first + len(PROFILES)):
        for has_fast_paths in (True, False):
            play(seed, nodes, seconds=15.0, has_fast_paths=has_fast_paths)


@pytest.mark.extended
def test_a_ledger_survives_lost_disks() -> None:
    founded = found(3)
    for seed in range(100, 120):
        Simulation(seed, founded.ledger, founded).run(a_disk_is_lost_in_trouble)


def test_ledger_recovers_after_two_of_five_nodes_lose_disks() -> None:
    """The first node recovers although the second is silent, because operators declare it lost."""

    async def scene(simulation: Simulation) -> None:
        await simulation.customers.pay()
        first, second = (await simulation.followers())[:2]
        lose_disk(first)
        lose_disk(second)
        await come_back(first, lost=(second.raft_id,))
        await until_it_votes(first)
        await come_back(second)
        await until_it_votes(second)
        (await simulation.leader()).crash()
        await simulation.customers.pay_within(10.0)

    founded = found(5)
    Simulation(1, founded.ledger, founded).run(scene)
