"""`key extend` and `key rotate` never lift a limit, and `limit set` names a key's units."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.cli.commands.command_line import market, run
from tests.client.cluster_profile import cluster_in
from tests.client.fake_node import make_genesis

from tallystick import SigningKey
from tallystick.keys.keyfile import new_key_file, read_key_file, write_key_file
from tallystick_ledger.rules import NEWEST
from tallystick_ledger.state_rows import KeyStatus
from tallystick_ledger.time_zones import DAY_NS

__all__ = ["market", "run"]

_OPERATORS = [SigningKey(each * 32).public_key for each in (b"\x01", b"\x02")]
_TWO_OPERATORS = {"operators": _OPERATORS, "operator_quorum": 2}


@pytest.fixture(params=[{}])
def cluster(tmp_path, request):
    genesis = replace(make_genesis(rules_version=NEWEST), **request.param)
    with cluster_in(tmp_path, genesis) as made:
        write_key_file(tmp_path / "keys/second.key", new_key_file(b"\x02" * 32))
        yield made


@pytest.fixture
def do(run):
    """Runs a command, and returns its result, or the code of its error."""

    def command(line):
        ran = run(*line.split(), "--json")
        return ran.json["error"]["code"] if ran.exit_code else ran.json

    return command


@pytest.fixture
def agent(market, do):
    """Alice's agent expires in a day, and has spent 7 of its monthly 10 USD."""
    key = do("key add agent --scope spend --days 1 -k alice")["public_key"]
    do("limit set 10 USD --of-key agent --window month")
    assert do("transfer till shop 7 USD -k agent")["receipt"]["ok"]
    return market.ledger.state.keys[bytes.fromhex(key)]


def row_of(cluster, name):
    return cluster.ledger.state.keys[read_key_file(f"keys/{name}.key").key.public_key]


@pytest.mark.parametrize(
    "line", ["key extend agent --days 30", "key rotate agent", "key rotate agent -k agent"]
)
def test_what_a_key_has_spent_still_counts(agent, cluster, do, line):
    do(line)
    row = row_of(cluster, "agent")
    if "extend" in line:
        assert (row.key, (row.until_ns - agent.until_ns) // DAY_NS) == (agent.key, 29)
    else:
        assert cluster.ledger.state.keys[agent.key].status is KeyStatus.REVOKED
        assert row.until_ns == agent.until_ns
    assert do("transfer till shop 3.01 USD -k agent") == "LIMIT_EXCEEDED"
    assert do("transfer till shop 3 USD -k agent")["receipt"]["ok"]


@pytest.mark.usefixtures("agent")
def test_only_the_owner_extends_and_never_shortens(do):
    assert do("key extend agent -k agent") == "SCOPE_DENIED"
    assert do("key extend agent --days 0.5") == "EXPIRY_INVALID"
    assert do("key extend alice") == "EXPIRY_INVALID"
    assert do("key rotate agent -k bob") == "INVALID_ARGUMENT"


@pytest.mark.parametrize("scope", ["owner", "spend", "price", "read", "recovery"])
def test_a_rerun_completes_an_interrupted_rotation(market, do, run, monkeypatch, scope):
    do(f"key add other --scope {scope} -k alice")
    old = row_of(market, "other")
    line = f"key rotate other -k {'other' if scope in {'owner', 'spend'} else 'alice'}"
    with monkeypatch.context() as patch:
        patch.setattr(Path, "replace", _interrupt_for("other.key", Path.replace))
        assert run(*line.split()).exit_code
    assert market.ledger.state.keys[old.key].status is KeyStatus.REVOKED
    count = market.ledger.state.key_count(old.principal)
    do(line)
    new = row_of(market, "other")
    assert (new.scope, new.status) == (old.scope, KeyStatus.ACTIVE)
    assert market.ledger.state.key_count(old.principal) == count
    assert not Path("keys/other.key.next").exists()


def _interrupt_for(name, replace_file):
    def interrupted(source, target):
        if Path(target).name == name:
            raise KeyboardInterrupt
        return replace_file(source, target)

    return interrupted


@pytest.mark.parametrize("cluster", [_TWO_OPERATORS], indirect=True)
def test_an_operators_key_needs_the_quorum(cluster, do, run):
    def sign(wording):
        listed = run("proposal", "list").out
        assert wording in " ".join(listed.split())
        (name,) = (each["number"] for each in do("proposal list")["orders"])
        do(f"proposal sign {name} -k second")

    do("key add auditor --scope audit --days 1")
    sign("add the AUDIT key auditor")
    first = row_of(cluster, "auditor")
    do("key extend auditor --days 30 -k operator")
    assert row_of(cluster, "auditor") == first
    sign("extend the AUDIT key auditor")
    extended = row_of(cluster, "auditor")
    assert (extended.until_ns - first.until_ns) // DAY_NS == 29

    do("key rotate auditor -k operator")
    assert row_of(cluster, "auditor") == extended
    sign("add the AUDIT key")
    do("key rotate auditor -k operator")
    sign("revoke the AUDIT key")
    assert cluster.ledger.state.keys[first.key].status is KeyStatus.REVOKED
    new = row_of(cluster, "auditor")
    assert (new.status, new.until_ns) == (KeyStatus.ACTIVE, extended.until_ns)
    assert do("key rotate operator") == "INVALID_ARGUMENT"


@pytest.mark.parametrize("cluster", [{"rules_version": 4}], indirect=True)
@pytest.mark.usefixtures("cluster")
def test_older_rules_name_the_upgrade(run):
    run("key", "add", "auditor", "--scope=audit", "--days=1")
    error = run("key", "extend", "auditor", "-k", "operator", "--json").json["error"]
    assert error["code"] == "BAD_FIELD"
    assert "`tallystick rules upgrade`" in error["advice"]


@pytest.mark.usefixtures("agent")
def test_limit_commands_name_the_units_of_a_rotated_key(do, run):
    do("unit new EUR --issuer alice")
    do("key rotate agent")
    assert do("limit set 5 EUR --of-key agent")["key_units"] == ["EUR", "USD"]
    ended = run("limit", "end", "USD", "--of-key", "agent", "--window", "month")
    assert "only in the units of its limits: EUR." in " ".join(ended.out.split())
    assert do("transfer till shop 1 USD -k agent") == "LIMIT_EXCEEDED"
    assert do("limit end EUR --of-key agent")["key_units"] is None
    assert do("transfer till shop 1 USD -k agent")["receipt"]["ok"]
