"""Which keys a new CA certifies."""

import time
from dataclasses import replace

import pytest
from tests.ledger.governance.membership_history import genesis_of
from tests.node.peers.callers import hash_of

from tallystick_admin import pki
from tallystick_admin.backup.saved_keys import LedgerKeys
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_node.peers.certificates import is_valid_certificate

OLD, NEW = (pki.make_ca(now_ns=time.time_ns()) for _ in range(2))


def issued(raft_id: int, *hosts: str) -> bytes:
    return pki.issue_node_certificate(
        OLD, raft_id, now_ns=time.time_ns(), names=hosts
    ).certificate_pem


def ledger(current: bytes, following: bytes, gone: bytes) -> LedgerKeys:
    """Returns a ledger with two keys of node 1, and the key of the removed node 2."""
    genesis, key = genesis_of(), pki.transport_identity
    signing = genesis.nodes[0].ledger_key, genesis.nodes[0].cosigner_key
    first = Member(1, key(current), *signing, next_identity=key(following))
    membership = Membership({1: first}, gone={2: Member(2, key(gone), *signing)})
    approved = frozenset({hash_of(NEW.certificate_pem)})
    history = replace(History.from_genesis(genesis), authorities=approved)
    return LedgerKeys(MembersFile(genesis), history, membership)


def test_only_current_and_next_keys_are_certified() -> None:
    current, following, gone = issued(1), issued(1), issued(2)
    keys = ledger(current, following, gone)
    for each in (current, following):
        renewed = keys.certify(NEW, each, None)
        assert is_valid_certificate(renewed, pki.transport_identity(each), NEW.certificate_pem)
    for each in (gone, issued(1)):
        with pytest.raises(ValueError, match="not the current or next key"):
            keys.certify(NEW, each, None)
    with pytest.raises(ValueError, match="have not approved"):
        keys.certify(pki.make_ca(now_ns=time.time_ns()), current, None)


def test_renewal_does_not_trust_host_names_in_the_old_certificate() -> None:
    greedy, impostor = issued(1, "node-3", "three.example"), issued(3, "node-1")
    keys = ledger(greedy, impostor, issued(2))
    with pytest.raises(ValueError, match="--host"):
        keys.certify(NEW, greedy, None)
    assert pki.certificate_hosts(keys.certify(NEW, greedy, ["one.example"])) == [
        "node-1",
        "one.example",
    ]
    with pytest.raises(ValueError, match="does not belong to node 1"):
        keys.certify(NEW, impostor, ["one.example"])
