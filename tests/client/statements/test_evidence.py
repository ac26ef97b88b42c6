"""A provider reconciles offline, with only the evidence file, its log and the genesis."""

import json
import shutil
import time
from dataclasses import replace

import pytest
from tests.cli.commands.command_line import cluster, market, run
from tests.client.real_cluster import layout
from tests.client.statements.hub import Hub
from tests.client.statements.reconciling import RECONCILE, found, hub
from tests.earlier_clock import behind_ns
from tests.ledger.receipt_samples import GENESIS, path

from tallystick import Client, SigningKey
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.governance.members_file import MembersFile
from tallystick_ledger.proofs import checkpoints, merkle
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.proofs.receipts import ProvedEffect, SignedReceipt
from tallystick_ledger.records import Scope

pytestmark = pytest.mark.extended

__all__ = ["behind_ns", "cluster", "hub", "layout", "market", "run"]

OFFLINE = (
    "reconcile",
    "--log",
    "requests.jsonl",
    "--evidence",
    "e.json",
    "--genesis",
    "genesis.bin",
)


def receipt_of(ledger, sequence, node_count=3):
    """Builds the receipt that fake nodes cannot, for the only record of an envelope."""
    entry, genesis = ledger.find_record(sequence), ledger.genesis
    sealed = Envelope.parse(entry.envelope)
    results = [each.encode() for each in entry.outcome.results]
    effects = [each.encode() for each in entry.outcome.effects]
    body = entry.envelope[-128 * len(results) :]
    roots = merkle.tree_root(results), merkle.tree_root(effects)
    signed = sealed.header_bytes, sealed.signature
    leaf = Leaf(1, len(results), sequence, entry.timestamp_ns, *signed, *roots)
    notes = []
    for node in genesis.nodes[:node_count]:
        keys = tuple(SigningKey(bytes([base + node.raft_id]) * 32) for base in (10, 20))
        tree = (1, leaf.leaf_hash())
        notes.append(checkpoints.sign(genesis, node, keys, tree, entry.timestamp_ns))
    records = [body[at : at + 128] for at in range(0, len(body), 128)]
    proved = tuple(ProvedEffect(at, each, path(effects, at)) for at, each in enumerate(effects))
    proofs = body, path(records, 0), results[0], path(results, 0), proved, len(effects)
    return SignedReceipt(leaf, 0, (), 0, *proofs, checkpoints.merged(notes))


def trade(hub):
    """Makes three payments, and returns the hold of a call that is left unpaid."""
    hub.provider.payments.refund(hub.call(), 40_000)
    hub.collect(100_000)
    hub.serve(hub.reserve())
    return hub.leave_unpaid()


def check_offline(run, monkeypatch, directory, online, unpaid):
    elsewhere = directory / "elsewhere"
    elsewhere.mkdir()
    for name in OFFLINE[2::2]:
        shutil.copy(directory / name, elsewhere)
    monkeypatch.chdir(elsewhere)  # without a profile, there is no node to connect to
    ran = run(*OFFLINE, "--json")
    assert ran.exit_code == 1, ran
    assert found(ran)[unpaid.hex()] == ("unpaid", "140000")
    assert ran.json == online.json | {"verified_receipts": 3}
    assert (ran.json["refunded"], ran.json["commission"]["collected"]) == ("40000", "2000")


def test_evidence_gives_the_same_result_unless_altered(hub, cluster, run, tmp_path, monkeypatch):
    proofs = type(hub.provider.proofs)
    monkeypatch.setattr(proofs, "members", lambda _: MembersFile(cluster.genesis))
    monkeypatch.setattr(
        proofs, "receipt", lambda _, __, sequence, **___: receipt_of(cluster.ledger, sequence)
    )
    unpaid = trade(hub)
    online = run(*RECONCILE, "--save-evidence", "e.json", "--json")
    assert (tmp_path / "e.json").stat().st_mode & 0o077 == 0
    check_offline(run, monkeypatch, tmp_path, online, unpaid)

    file = tmp_path / "elsewhere/e.json"
    saved = json.loads(file.read_text())
    capture = SignedReceipt.parse(saved["receipts"][0])
    effect = replace(capture.decoded_effects()[0], amount=1).encode()
    altered = replace(capture, effects=(replace(capture.effects[0], data=effect),))
    by_two = receipt_of(cluster.ledger, capture.sequence, node_count=2)
    for change, reason in (
        ({"receipts": [altered.encode()]}, "receipt 1"),
        ({"receipts": [capture.encode()] * 2}, "repeated"),
        ({"members": MembersFile(GENESIS).encode()}, "different ledger"),
        ({"context": saved["context"] | {"account": 5}}, "context.account"),
        ({"receipts": [by_two.encode()]}, "receipt 1"),
    ):
        file.write_text(json.dumps(saved | change))
        ran = run(*OFFLINE, "--json")
        assert (ran.exit_code, ran.json["error"]["code"]) == (1, "INVALID_EVIDENCE")
        assert reason in ran.err
    assert "1 receipt verified" in run(*OFFLINE, "--quorum", "2").out
    assert "is for account" in run(*OFFLINE, "--quorum", "2", hub.payer.hex()).err


@pytest.mark.cluster
@pytest.mark.timeout(300)
def test_evidence_from_real_nodes_reconciles_offline(behind_ns, request, run, monkeypatch):
    directory = request.getfixturevalue("layout").directory
    monkeypatch.chdir(directory)
    for line in (
        *(f"principal new {name}" for name in ("alice", "bob", "hub")),
        "unit new USD --exponent 9 --issuer alice",
        "account open --unit USD --name till -k alice",
        "account open --unit USD --name shop -k bob",
        "issue till 100 USD -k alice",
    ):
        assert run(*line.split()).exit_code == 0
    with (
        Client.from_profile(directory, key="alice") as alice,
        Client.from_profile(directory, key="bob") as bob,
        Client.from_profile(directory, key="hub") as collector,
    ):
        made = Hub(directory, alice, bob, collector)
        made.publish(notice_s=90)
        bob.keys.add(SigningKey(b"r" * 32), Scope.READ)
        write_key_file(directory / "keys/reader.key", new_key_file(b"r" * 32))
        behind_ns[0] = 90 * 10**9  # the cards take effect
        expired = made.reserve(expires_in_s=60)
        made.serve(expired)
        behind_ns[0] = 0
        while bob.holds.get([expired])[0].is_open:
            time.sleep(0.2)
        unpaid = trade(made)
    online = run(*RECONCILE[:-1], "reader", "--save-evidence", "e.json", "--json")
    assert found(online)[expired.hex()] == ("unpaid", "140000")
    check_offline(run, monkeypatch, directory, online, unpaid)
