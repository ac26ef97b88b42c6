"""`tallystick show` reports on the whole ledger, or says whose view it is limited to."""

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run
from tests.client.fake_node import FakeCluster

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]  # fixtures

OLD_ID = "07" * 10 + "00" * 6  # dated 1970, so an envelope with this id can no longer commit


@pytest.fixture
def paid(run: Run, market: FakeCluster) -> str:
    """Returns the id of an envelope in which Alice paid Bob."""
    del market
    assert run("key", "add", "eyes", "--scope", "audit", "-k", "operator").exit_code == 0
    ran = run(
        "transfer", "till", "shop", "12.50", "USD", "-k", "alice", "--reference", "7", "--json"
    )
    return str(ran.json["receipt"]["envelope_id"])


def test_another_principals_envelope_is_not_reported_as_never(run: Run, paid: str) -> None:
    """NEVER signals that it is safe to pay again."""
    for who in ("bob", "operator"):
        assert run("show", paid, "-k", who, "--json").json == {"presence": "NOT_YOURS"}
        said = run("show", paid, "-k", who).out
        assert "No envelope of yours has this id; another principal's has." in said
        assert "never" not in said


def test_show_describes_a_record_to_owner_and_auditor(run: Run, paid: str) -> None:
    for who in ("alice", "eyes"):
        said = run("show", paid, "-k", who).out
        assert "0\tTRANSFER\tOK\tpaid 12.50 USD from till to shop, reference 7\n" in said
    raw = run("show", paid, "-k", "alice", "--raw").out
    assert "amount=12500000000" in raw


def test_unused_expired_id_is_reported_as_never_to_all_callers(run: Run, paid: str) -> None:
    del paid
    for who in ("alice", "bob", "eyes"):
        assert run("show", OLD_ID, "-k", who, "--json").json == {"presence": "NEVER"}
    assert "No envelope has this id, and none ever will." in run("show", OLD_ID, "-k", "bob").out
    named = run("show", OLD_ID, "--principal", "alice", "-k", "alice")
    assert "No envelope of alice has this id, and none ever will." in named.out


def test_foreign_record_is_distinguished_from_a_missing_record(run: Run, paid: str) -> None:
    del paid
    assert run("show", "7", "-k", "bob", "--json").json == {"presence": "NOT_YOURS"}
    assert "Record 7 is not yours" in run("show", "7", "-k", "bob").out
    assert run("show", "8", "-k", "bob", "--json").json["presence"] == "NOT_YOURS"
    assert "+12.50 USD\ttill, reference 7" in run("show", "8", "-k", "bob").out
    assert run("show", "99", "-k", "bob", "--json").json == {"presence": "NOT_YET"}
    assert "The ledger has no record 99 yet." in run("show", "99", "-k", "bob").out
