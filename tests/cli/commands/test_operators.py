"""Joint operator decisions: rules upgrades, and proposals that await more signatures."""

import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import typer
from tests.cli.commands.command_line import Run, run
from tests.client import fake_ledger, fake_node
from tests.client.cluster_profile import cluster_in
from tests.client.fake_ledger import FakeLedger
from tests.client.fake_node import FakeCluster, make_genesis
from tests.client.fake_orders import orders_of

from tallystick import Client, errors
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer, new_key_file, read_key_file, write_key_file
from tallystick_ledger.ids import operator_principal
from tallystick_ledger.records import (
    Authority,
    AuthorityOperation,
    Key,
    KeyOperation,
    Node,
    NodeDetails,
    NodeOperation,
    NodeRole,
    Scope,
)
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.time_zones import zone_id
from tallystick_node.errors import DeniedError
from tallystick_proto.v1 import ledger_pb2 as pb

__all__ = ["run"]

OPERATORS = {"operator": b"\x01", "second": b"\x02", "third": b"\x03"}
FILE = "approvals.txt"


@pytest.fixture(params=[1])
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[FakeCluster]:
    """A cluster with three operators and a quorum of two. The parameter is the rules version."""
    keys = {name: SigningKey(byte * 32) for name, byte in OPERATORS.items()}
    genesis = replace(
        make_genesis(),
        operators=[key.public_key for key in keys.values()],
        operator_quorum=2,
        rules_version=request.param,
    )
    with cluster_in(tmp_path, genesis) as made:
        for name in ("second", "third"):
            write_key_file(tmp_path / "keys" / f"{name}.key", new_key_file(keys[name].seed))
        yield made


@pytest.mark.parametrize("cluster", [pytest.param(1, marks=pytest.mark.thorough), 3], indirect=True)
def test_operators_approve_the_newest_rules_at_once(run: Run, cluster: FakeCluster) -> None:
    before = cluster.ledger.state.rules.version
    assert "all nodes support version 5" in run("rules", "show").out
    alone = run("rules", "upgrade")
    assert (alone.exit_code, "Pass a file" in alone.err) == (2, True)
    first = run("rules", "upgrade", FILE)
    assert f"1 of 2 operators has approved version 5 of the rules. Send {FILE}" in first.out
    assert run("rules", "upgrade", FILE).out == first.out
    cluster.nodes[2].newest_rules = 4
    assert "these nodes do not support version 5 yet: 3." in run("rules", "show").out
    early = run("rules", "upgrade", FILE, "-k", "second")
    assert (early.exit_code, "Node 3" in early.err) == (1, True)
    assert cluster.ledger.state.rules.version == before
    cluster.nodes[2].newest_rules = 5
    done = run("rules", "upgrade", FILE, "-k", "third")
    assert done.out == "The ledger uses rules version 5, on all 3 nodes.\n"
    assert cluster.ledger.state.rules.version == 5
    assert "newest that this release supports" in run("rules", "upgrade", FILE).out
    with Client.from_profile() as client, pytest.raises(InvalidArgument):
        client.rules.approve(6)


def test_an_upgrade_reports_a_single_node(run: Run, tmp_path: Path) -> None:
    with cluster_in(tmp_path, make_genesis(node_count=1, rules_version=3)) as made:
        profile = tmp_path / "tallystick.toml"
        others = "".join(f', "{endpoint}"' for endpoint in made.endpoints[1:])
        profile.write_text(profile.read_text().replace(others, ""))
        done = run("rules", "upgrade")
        assert (done.exit_code, made.ledger.state.rules.version) == (0, 5)
        assert done.out.endswith("on its only node.\n")


@pytest.mark.parametrize("cluster", [4], indirect=True)
def test_status_lists_old_rules_once_all_nodes_support_the_newest(
    run: Run, cluster: FakeCluster
) -> None:
    def names_the_command() -> bool:
        return "`tallystick rules upgrade`" in str(run("status", "--json").json["problems"])

    assert names_the_command()
    cluster.nodes[2].newest_rules = 4
    assert not names_the_command()


@pytest.mark.thorough
@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_a_replaced_keys_signature_is_pointed_out_on_old_rules(run: Run) -> None:
    run("rules", "quorum", "1", "-k", "third")
    run("key", "add", "spare", "--scope", "operate", "-k", "third")
    run(
        "proposal",
        "sign",
        str(max(x["number"] for x in run("proposal", "list", "--json").json["orders"])),
    )
    assert "stays open" in run("key", "revoke", "third").err
    run("key", "revoke", "third", "-k", "second")
    (warning,) = run("proposal", "list", "--json").json["warnings"]
    assert "a former key may have signed it" in warning


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_an_interrupted_upgrade_goes_on_with_the_same_file(run: Run, cluster: FakeCluster) -> None:
    run("rules", "upgrade", FILE)
    with Client.from_profile() as client:
        keys = (SigningKey(OPERATORS[name] * 32) for name in ("operator", "second"))
        client.rules.upgrade(4, [client.rules.approve(4, signer=key) for key in keys])
    assert run("rules", "upgrade", FILE, "-k", "second").exit_code == 0
    assert cluster.ledger.state.rules.version == 5


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_a_revoked_genesis_key_and_a_later_operator_share_the_file(
    run: Run, cluster: FakeCluster
) -> None:
    run("principal", "new", "dora", "--type", "operator")
    run("key", "revoke", "third")
    for order in run("proposal", "list", "--json").json["orders"]:
        run("proposal", "sign", str(order["number"]), "-k", "second")
    for name in ("third", "second"):
        assert run("rules", "upgrade", FILE, "-k", name).exit_code == 0
    assert cluster.ledger.state.rules.version == 2
    assert run("rules", "upgrade", FILE, "-k", "dora").exit_code == 0
    assert cluster.ledger.state.rules.version == 5


@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_revoked_key_approval_also_needs_current_operators(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    """Revoked keys still count, so that a ledger can upgrade after its first operators change
    keys.
    """
    run("principal", "new", "dora", "--type", "operator")
    run("key", "revoke", "third")
    for order in run("proposal", "list", "--json").json["orders"]:
        run("proposal", "sign", str(order["number"]), "-k", "second")
    assert not cluster.ledger.state.orders
    with Client.from_profile() as client:
        second, third = (
            client.rules.approve(3, signer=SigningKey(OPERATORS[name] * 32))
            for name in ("second", "third")
        )
        with pytest.raises(InvalidArgument, match="unrevoked keys"):
            client.rules.upgrade(3, [second, third])
        assert client.rules().version == 2
        file = read_key_file(tmp_path / "keys" / "dora.key")
        assert file.principal is not None
        dora = Signer(file.key, file.principal)
        joined = client.rules.approve(3, signer=dora)
        assert client.rules.upgrade(3, [second, third, joined]).version == 3


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_operators_can_change_the_idempotency_window(run: Run, cluster: FakeCluster) -> None:
    assert "Not in force yet" in run("rules", "references", "100").out
    (order,) = run("proposal", "list", "--json").json["orders"]
    assert order["what"] == "keep idempotency keys for 100 days, cap 100,000,000"
    assert "kept for 1 day" in run("status").out
    assert run("proposal", "sign", str(order["number"]), "-k", "second").exit_code == 0
    assert "kept for 100 days" in run("status").out
    assert cluster.ledger.state.reference_retention().cap == 100_000_000


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_invitation_proposal_shows_the_invited_node(run: Run, cluster: FakeCluster) -> None:
    keys = SigningKey(b"l" * 32), SigningKey(b"c" * 32)
    details = NodeDetails.prove(
        cluster.ledger.state.ledger_id, 4, b"t" * 32, keys, "n4:7001 n4:7002"
    )
    with Client.from_profile() as client:
        client.send(Node(NodeOperation.INVITE, 4, NodeRole.VOTER, details))
        client.send(Authority(AuthorityOperation.ADD, b"\xaa" * 32))
    assert "Not in force yet" in run("rules", "quorum", "1").out
    key = keys[0].public_key.hex()
    whats = [each["what"] for each in run("proposal", "list", "--json").json["orders"]]
    assert whats == [
        f"invite node 4 at n4:7001 n4:7002 with the ledger key {key}, as a voter",
        f"trust the certificate authority {'aa' * 32}",
        "set the quorum to 1 operator",
    ]
    for number in [each["number"] for each in run("proposal", "list", "--json").json["orders"]][
        ::2
    ]:
        assert run("proposal", "sign", str(number), "-k", "second").exit_code == 0
    assert cluster.ledger.state.nodes[4].role is NodeRole.INVITED
    (left,) = run("proposal", "list", "--json").json["orders"]
    assert left["missing"] == 1, "its one signature is enough by now, but somebody has to sign"


@pytest.mark.extended
def test_upgrade_reports_unreachable_or_outdated_nodes(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    profile = tmp_path / "tallystick.toml"
    there, away = profile.read_text(), f'"{cluster.endpoints[2]}"'
    profile.write_text(there.replace(away, '"127.0.0.1:9"'))
    run("rules", "upgrade", FILE)
    stopped = run("rules", "upgrade", FILE, "-k", "second")
    assert (stopped.exit_code, "127.0.0.1:9 could not be checked" in stopped.err) == (5, True)
    assert "these nodes are unreachable: 127.0.0.1:9" in run("rules", "show").out
    profile.write_text(there)
    monkeypatch.setattr(fake_ledger, "upgrade_in", lambda *_: 0)  # as version 0.1.0 commits it
    old = run("rules", "upgrade", FILE, "-k", "second")
    assert (old.exit_code, "leader does not support rules version 2" in old.err) == (1, True)


@pytest.mark.extended
def test_declaring_a_node_lost_requires_the_upgrade_quorum(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    profile = tmp_path / "tallystick.toml"
    run("rules", "upgrade", FILE)
    alive = run("rules", "upgrade", FILE, "-k", "second", "--lost", "3")
    assert "1 of 2 operators has" in alive.out
    assert f"`tallystick rules upgrade {FILE} --lost 3`" in alive.out
    alive = run("rules", "upgrade", FILE, "--lost", "3")
    assert (alive.exit_code, "is responding, so it is not lost" in alive.err) == (2, True)
    profile.write_text(profile.read_text().replace(cluster.endpoints[2], "127.0.0.1:9"))
    waits = run("rules", "upgrade", FILE, "-k", "second")
    assert (waits.exit_code, "declare that with --lost" in waits.err) == (5, True)
    other = run("rules", "upgrade", FILE, "-k", "third", "--lost", "2")
    assert "1 of 2 operators has" in other.out
    assert run("rules", "upgrade", FILE, "--lost", "2", "--lost", "3").exit_code == 2
    done = run("rules", "upgrade", FILE, "--lost", "3")
    assert done.out.startswith("The ledger uses rules version 5, on all 2 nodes.")


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("ledger ", "leger ", "is not a valid approval"),
        ("rules 2", "rules 6", "approves rules version 6, which this release does not support"),
        ("signature ", "signature 00", "is not a valid approval"),
        ("ledger {ledger}", "ledger " + "ab" * 32, "is for another ledger"),
        ("operator {key}", "operator " + "ab" * 32, "is not signed by an operator in the genesis"),
        ("operator {key}", "operator {second}", "has an invalid signature"),
    ],
)
def test_invalid_approval_is_reported_with_its_line(
    run: Run, cluster: FakeCluster, tmp_path: Path, old: str, new: str, told: str
) -> None:
    run("rules", "upgrade", FILE)
    key, second = (SigningKey(OPERATORS[name] * 32) for name in ("operator", "second"))
    names = {
        "ledger": cluster.genesis.ledger_id.hex(),
        "key": key.public_key.hex(),
        "second": second.public_key.hex(),
    }
    text = (tmp_path / FILE).read_text().replace(old.format(**names), new.format(**names))
    (tmp_path / FILE).write_text(f"# by hand\n{text}")
    refused = run("rules", "upgrade", FILE, "-k", "third")
    assert refused.exit_code == 2
    assert f"{FILE}, line 2, {told}" in refused.err
    assert (tmp_path / FILE).read_text() == f"# by hand\n{text}"


@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_pending_proposal_is_listed_and_signed(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    added = run("key", "add", "auditor", "--scope", "audit")
    assert "Not in force yet: 1 more operator has to sign it." in added.out
    auditor = read_key_file(tmp_path / "keys" / "auditor.key").key.public_key
    assert auditor not in cluster.ledger.state.keys
    (order,) = run("proposal", "list", "--json").json["orders"]
    assert (order["what"], order["missing"]) == ("add the AUDIT key auditor to operator", 1)
    number = str(order["number"])
    assert "Not in force yet" in run("proposal", "sign", number).out  # the same operator again
    signed = run("proposal", "sign", number, "-k", "second")
    assert signed.out == f"Proposal {number} is done: {order['what']}.\n"
    assert auditor in cluster.ledger.state.keys
    gone = run("proposal", "sign", number, "-k", "third")
    assert (gone.exit_code, f"No pending proposal {number}" in gone.err) == (2, True)
    assert (
        run("proposal", "list", "-k", "auditor").out == "0 proposals waiting for more signatures.\n"
    )


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_new_operator_can_sign_proposals(run: Run, cluster: FakeCluster) -> None:
    def sign(key: str) -> str:
        (order,) = run("proposal", "list", "--json").json["orders"]
        return run("proposal", "sign", str(order["number"]), "-k", key).out

    assert "Not in force yet" in run("principal", "new", "dora", "--type", "operator").out
    assert "make dora an operator" in sign("second")
    year = ("--from", "2026-01-01", "--until", "2027-01-01")
    run("zone", "make", "Europe/Berlin", *year, "-o", "berlin.json")
    assert "Not in force yet" in run("zone", "publish", "berlin.json").out
    assert "publish version 1 of the time zone Europe/Berlin" in sign("dora")
    assert zone_id(cluster.genesis.ledger_id, "Europe/Berlin") in cluster.ledger.state.zones
    assert "Not in force yet" in run("key", "revoke", "third").out
    assert "is done: revoke the OPERATE key third of third" in sign("dora")


@pytest.mark.thorough
@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_suspension_requires_operator_quorum(run: Run) -> None:
    for line in (
        "principal new alice",
        "unit new USD --exponent 2 --issuer alice",
        "account open --unit USD --name till -k alice",
    ):
        assert run(*line.split()).exit_code == 0
    suspended = run("account", "suspend", "till", "--reference", "B 7/26")
    assert "Not in force yet" in suspended.out
    (order,) = run("proposal", "list", "--json").json["orders"]
    assert order["what"] == "suspend the account till, order B 7/26"
    assert (
        "Not in force yet" not in run("proposal", "sign", str(order["number"]), "-k", "third").out
    )
    assert "suspended" in run("account", "show", "till").out


@pytest.fixture
def swapped(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> Callable[[range], bytes]:
    """Makes selected GetOrders responses substitute a record that adds a hostile operator key."""

    def swap(calls: range) -> bytes:
        mallory = SigningKey(b"\x66" * 32)
        victim = operator_principal(cluster.genesis.ledger_id, 0)
        proof = prove_possession(mallory, cluster.genesis.ledger_id, victim)
        evil = Key(KeyOperation.ADD, mallory.public_key, victim, Scope.OPERATE, proof).encode()
        numbers = count()

        def orders(ledger: FakeLedger) -> pb.GetOrdersResponse:
            answer = orders_of(ledger)
            if next(numbers) in calls:
                for each in answer.orders:
                    each.record = evil
            return answer

        monkeypatch.setattr(fake_node, "orders_of", orders)
        return mallory.public_key

    return swap


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_one_node_cannot_substitute_a_proposal(
    run: Run, cluster: FakeCluster, swapped: Callable[[range], bytes]
) -> None:
    run("key", "add", "auditor", "--scope", "audit")
    number = str(run("proposal", "list", "--json").json["orders"][0]["number"])
    mallory = swapped(range(0, 100, 3))  # one of three
    assert "add the AUDIT key auditor" in run("proposal", "sign", number, "-k", "second").out
    assert mallory not in cluster.ledger.state.keys
    assert not cluster.ledger.state.orders


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_only_a_previously_listed_proposal_can_be_signed(
    run: Run, cluster: FakeCluster, swapped: Callable[[range], bytes]
) -> None:
    run("key", "add", "auditor", "--scope", "audit")
    second = SigningKey(OPERATORS["second"] * 32)
    with Client(cluster.endpoints, cluster.genesis, tls=None, signer=second) as client:
        with pytest.raises(errors.InvalidArgument, match="has not listed it"):
            client.orders.sign(1)
        (order,) = client.orders()
        # or a proposer could find two records with the same fingerprint
        assert 4 * len(order.fingerprint) >= 160
        mallory = swapped(range(100))  # all nodes lie, so the client must rely on what it listed
        for named in (order.number, order.name, order):
            with pytest.raises(
                errors.ProtocolError, match="does not match the record that you intended"
            ):
                client.orders.sign(named)
        with pytest.raises(errors.InvalidArgument, match="Invalid proposal"):
            client.orders.sign("7-3f")
        swapped(range(0))
        assert client.orders.sign(order.name).ok
    assert mallory not in cluster.ledger.state.keys
    assert not cluster.ledger.state.orders


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_interactive_signing_requires_the_correct_fingerprint(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("key", "add", "auditor", "--scope", "audit")
    (order,) = run("proposal", "list", "--json").json["orders"]
    typed = ["000000", order["fingerprint"][:5], order["fingerprint"][:6]]
    monkeypatch.setattr(typer, "prompt", lambda *_, **__: typed.pop(0))
    for stream in (sys.stdin, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    for _ in range(2):
        wrong = run("proposal", "sign", str(order["number"]), "-k", "second")
        assert (wrong.exit_code, "nothing was signed" in wrong.err) == (2, True)
        assert "add the AUDIT key auditor to operator." in wrong.err
    assert cluster.ledger.state.orders
    run("proposal", "sign", str(order["number"]), "-k", "second")
    assert not cluster.ledger.state.orders


@pytest.mark.extended
@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_scripted_signing_needs_two_nodes_or_the_fingerprint(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    run("key", "add", "auditor", "--scope", "audit")
    (order,) = run("proposal", "list", "--json").json["orders"]
    number, name = str(order["number"]), f"{order['number']}-{order['fingerprint']}"
    profile = tmp_path / "tallystick.toml"
    text = profile.read_text()
    for away in cluster.endpoints[1:]:
        text = text.replace(away, "127.0.0.1:9")
    profile.write_text(text)
    alone = run("proposal", "sign", number, "-k", "second")
    assert (alone.exit_code, f"pass it with its fingerprint: {name}" in alone.err) == (2, True)
    assert cluster.ledger.state.orders
    assert run("proposal", "sign", name, "-k", "second").exit_code == 0


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_one_node_cannot_block_a_proposal_or_its_warning_by_denying_reads(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(_: FakeLedger) -> pb.GetOrdersResponse:
        raise DeniedError("a lie")

    monkeypatch.setattr(cluster.nodes[0], "list_orders", deny)
    assert "none is spare" in run("rules", "quorum", "3").err
    assert "is done" in run("proposal", "sign", _only_proposal(run), "-k", "second").out


def _only_proposal(run: Run) -> str:
    (order,) = run("proposal", "list", "--json").json["orders"]
    return f"{order['number']}-{order['fingerprint']}"


@pytest.fixture
def long_retention(run: Run, cluster: FakeCluster) -> None:
    run("rules", "references", "100")
    run("rules", "references", "100", "-k", "second")
    assert cluster.ledger.state.reference_retention().cap == 100_000_000


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [3], indirect=True)
@pytest.mark.usefixtures("long_retention")
def test_a_shorter_retention_keeps_the_cap(run: Run, cluster: FakeCluster) -> None:
    run("rules", "references", "2")
    assert "now kept for 2 days" in run("rules", "references", "2", "-k", "second").out
    assert cluster.ledger.state.reference_retention().cap == 100_000_000


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [3], indirect=True)
@pytest.mark.usefixtures("long_retention")
def test_a_proposal_with_a_lower_cap_is_completed_only_by_name(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client.from_profile() as client:
        client.rules.remember_references(2, cap=2_000_000)  # as release 0.7.0 proposes it
        (lower,) = client.orders()
    assert lower.name in run("rules", "references", "2", "-k", "second").out
    read_quotas = AsyncMock()
    read_quotas.return_value.idempotency_keys.limit = 100_000_000
    monkeypatch.setattr("tallystick.resources.principals.read_quotas", read_quotas)
    assert "lowers the cap" in run("proposal", "sign", lower.name, "-k", "second").err
    assert cluster.ledger.state.reference_retention().cap == 2_000_000


def by_two(run: Run, line: str) -> str:
    assert "Not in force yet" in run(*line.split()).out
    return run(*line.split(), "-k", "second").out


@pytest.mark.parametrize("cluster", [3], indirect=True)
@pytest.mark.extended
def test_operators_in_office_upgrade_without_a_lost_node(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    command = "rules", "upgrade", FILE, "--lost", "3", "-k"
    run("principal", "new", "dora", "--type", "operator")
    run("key", "revoke", "third")
    first = run(*command, "third")
    for words in ("make dora an operator", "proposal withdraw"):
        assert words in first.err
    for order in run("proposal", "list", "--json").json["orders"]:
        run("proposal", "sign", str(order["number"]), "-k", "second")
    by_two(run, "rules quorum 3")
    profile = tmp_path / "tallystick.toml"
    profile.write_text(profile.read_text().replace(cluster.endpoints[2], "127.0.0.1:9"))
    assert "1 of 3 operators" in run(*command, "dora").out
    assert "2 of 3 operators" in run(*command, "second").out
    assert "uses rules version 5" in run(*command, "operator").out


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [4], indirect=True)
def test_an_operator_withdraws_its_signature(run: Run, cluster: FakeCluster) -> None:
    run("rules", "quorum", "1")
    (order,) = run("proposal", "list", "--json").json["orders"]
    command = "proposal", "withdraw", f"{order['number']}-{order['fingerprint']}"
    assert "has not signed it" in run(*command, "-k", "second").err
    assert "no longer counts" in run(*command).out
    assert not cluster.ledger.state.orders
    assert {run("proposal", "withdraw", each).exit_code for each in ("x", "9" * 20)} == {2}


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", [4], indirect=True)
def test_operators_bound_and_replace_an_issuer(run: Run, cluster: FakeCluster) -> None:
    def said(line: str) -> str:
        done = run(*line.split())
        return done.out + done.err

    said("principal new bank heir")
    note = said("unit new USD --issuer bank")
    assert ("unit ceiling AMOUNT USD" in note, "upgrade" in note) == (True, False)
    said("account open heir --unit USD")
    assert "The ceiling of USD is 10.00 USD" in by_two(run, "unit ceiling 10 USD")
    said("credit heir.usd 4 USD")
    assert "4.00 USD" in said("unit ceiling 10 USD -k third")
    assert "would exceed its ceiling" in said("issue heir.usd 7 USD")
    assert "unit allow-replacement" in said("unit replace-issuer USD heir")
    assert "even a quorum of 1" in said("unit allow-replacement USD")
    said("unit consent USD -k heir")
    said("unit consent USD --retract -k heir")
    assert "unit consent" in said("unit replace-issuer USD heir")
    advised = said("unit consent USD -k heir").split("`")[1].removeprefix("tallystick ")
    said(advised)
    assert "make heir the issuer of USD instead of bank" in said("proposal list")
    for signer in ("second", "third"):
        assert "is the issuer of USD" in said(f"{advised} -k {signer}")
    assert not cluster.ledger.state.orders
    assert "not its issuer" in said("issue heir.usd 6 USD -k bank")
    assert "sequence number" in said("issue heir.usd 6 USD")
