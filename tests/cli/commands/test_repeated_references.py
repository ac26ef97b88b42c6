"""Detects references that were paid again after their idempotency window expired."""

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run
from tests.client.fake_node import FakeCluster

from tallystick import Client

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]


def forget(cluster: FakeCluster) -> None:
    """Expires references, as ledgers from earlier releases did after a day."""
    references = cluster.ledger.state.references
    for row in list(references):
        references.remove(row.sequence_number)


def test_reused_reference_is_listed_with_all_its_payments(run: Run, market: FakeCluster) -> None:
    for line in (
        "account open --unit USD --name spare -k alice",
        "transfer till spare 20 USD --reference 1 -k alice",
    ):
        assert run(*line.split()).exit_code == 0
    pay = "transfer {} shop 5 USD --idempotency-key 4711 -k alice"
    once = "transfer till shop 5 USD --idempotency-key 12 -k alice"
    note = "transfer till shop 1 USD --reference 1 -k alice"  # a reference that may repeat
    back = "transfer shop till 2 USD --idempotency-key 4711 -k bob"  # Bob's own 4711
    for line in (pay.format("till"), once, note, note, back):
        assert run(*line.split()).exit_code == 0
    assert run(*pay.format("till").split()).exit_code == 3
    assert run("repeated", "-a", "till").out.splitlines()[-1] == "0 references used more than once."
    forget(market)
    assert run(*pay.format("spare").split()).exit_code == 0
    shown = run("repeated", "--principal", "alice")
    assert shown.out.splitlines()[-1] == "1 reference used more than once."
    assert shown.out.count("4711") == 2
    assert "5.00 USD" in shown.out
    (found,) = run("repeated", "-a", "till", "-a", "spare", "--json").json["repeated"]
    assert found["reference"] == "4711"
    assert [use["amount"] for use in found["uses"]] == [str(5 * 10**9)] * 2
    assert found["uses"][0]["timestamp_ns"] < found["uses"][1]["timestamp_ns"]
    with Client.from_profile(key="keys/alice.key") as client:
        (same,) = client.history.repeated("till", "spare")
    assert [use.sequence for use in same.uses] == [use["sequence"] for use in found["uses"]]


def test_duplicate_top_ups_are_listed(run: Run, market: FakeCluster) -> None:
    top_up = ["issue", "till", "50", "USD", "--idempotency-key", "9", "-k", "alice"]
    assert run(*top_up).exit_code == 0
    assert run(*top_up).exit_code == 3
    forget(market)
    assert run(*top_up).exit_code == 0
    (found,) = run("repeated", "-a", "till", "--json").json["repeated"]
    assert [use["kind"] for use in found["uses"]] == ["ISSUE", "ISSUE"]
