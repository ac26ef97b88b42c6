"""How commands show holds with a destination, and how a payee ends them manually."""

from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

from tallystick import Client, Destination

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]

NORTH = Destination(b"nrth", b"p" * 16, 90)
SAID = f"90 steps to {'70' * 16} on ledger 6e727468"


@pytest.fixture
def holds(market: object, tmp_path: Path) -> list[tuple[str, int]]:  # noqa: ARG001
    """Creates two holds with a destination and one without. Returns ids and sequence numbers."""
    with Client.from_profile(tmp_path / "tallystick.toml", key="alice") as client:
        made = [
            client.holds.reserve("till", "shop", 10**9, destination=destination)
            for destination in (NORTH, NORTH, None)
        ]
    return [(hold.id.hex(), hold.receipt.sequence) for hold in made]


def test_lists_and_envelopes_show_the_destination(run: Run, holds: list[tuple[str, int]]) -> None:
    assert run("hold", "list", "shop").out.count(SAID) == 2
    listed = [each["destination"] for each in run("hold", "list", "till", "--json").json["holds"]]
    assert [each and (each["ledger"], each["amount"]) for each in listed] == [
        *[("6e727468", 90)] * 2,
        None,
    ]
    assert f"to pay {SAID}" in run("show", str(holds[0][1]), "-k", "alice").out


def test_payee_captures_or_releases_a_cross_ledger_hold(
    run: Run, holds: list[tuple[str, int]]
) -> None:
    paid, back, plain = (hold for hold, _ in holds)
    assert (
        "no cross-ledger destination" in run("capture", plain, "1", "USD", "--delivered", "7").err
    )
    done = run("capture", paid, "1", "USD", "--delivered", "7", "--json").json
    assert done["final"]
    shown = run("show", str(done["receipt"]["sequence"]), "-k", "bob").out
    assert f"for paying {SAID} (record 7 there)" in shown
    for hold, reason, said in (
        (back, "10", "the route is closed"),
        (plain, "77", "unknown reason code 77"),
    ):
        done = run("release", hold, "--reason", reason, "--json").json
        assert f"reason: {said}" in run("show", str(done["receipt"]["sequence"]), "-k", "bob").out
