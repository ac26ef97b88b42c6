"""Providers join, leave and replace keys on a real node, also when somebody cheats or gives up."""

import json
import re
import shutil
import time
from dataclasses import replace
from datetime import timedelta

import pytest
from tests.cli.admin.founders import Founders, founded
from tests.cluster.nodes import until

from tallystick import Client, SigningKey
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_admin import pki
from tallystick_admin.bundles import prove_provider
from tallystick_admin.certificates import Nodes, authorities_in
from tallystick_admin.commands import install, provider
from tallystick_admin.commands.newcomer import new_operator
from tallystick_admin.errors import ClusterError
from tallystick_cli.support.operators.provider_proofs import ProviderProof, save_proofs
from tallystick_ledger.records import Quorum
from tallystick_node.admin.join import JoinFile
from tallystick_node.peers.identity import NodeIdentity

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

LOWER_QUORUM = Quorum(1).encode(b"n" * Quorum(1).nonce_bytes)


@pytest.fixture
def founders(tmp_path, monkeypatch):
    with founded(tmp_path, monkeypatch) as made:
        yield made


def read(founders: Founders, file: str) -> JoinFile:
    return JoinFile.parse((founders.directory / "a" / file).read_text())


def write(founders: Founders, content: JoinFile) -> str:
    (founders.directory / "altered.json").write_text(content.text)
    return "../altered.json"


def join(founders: Founders, party: str, raft_id: int) -> str:
    """Admits a provider whose node never starts, and returns its operator key."""
    file, fingerprint = founders.request(party, raft_id)
    for each in "ba":
        founders.run(each, f"node admit {file} {fingerprint}")
    founders.give_profile(party)
    return founders.public_key(f"{party}/operator.key")


def test_a_request_cannot_be_altered_on_its_way_to_the_operators(founders):
    file, fingerprint = founders.request("d", 2)
    genuine, thief = read(founders, file), read(founders, founders.request("thief", 2)[0])
    for order in (thief.operator_order, b""):
        altered = write(founders, replace(genuine, operator_order=order))
        assert "does not match" in founders.error_of("a", f"node admit {altered} {fingerprint}")
    cheating = replace(genuine, operator_order=LOWER_QUORUM)
    line = f"node admit {write(founders, cheating)} {cheating.fingerprint}"
    assert "does not add a new operator" in founders.error_of("a", line)
    rival = next(x for x in founders.run("b", "provider list")["keys"])["principal"]
    framing = replace(genuine.operator, principal=bytes.fromhex(rival)).encode()
    cheating = replace(genuine, operator_order=framing)
    line = f"node admit {write(founders, cheating)} {cheating.fingerprint}"
    assert "does not add a new operator" in founders.error_of("a", line)
    assert founders.run("b", "proposal list")["orders"] == []


def test_a_join_needs_the_quorum_and_a_ca_in_any_order(founders, monkeypatch):
    file, fingerprint = founders.request("d", 2)
    key, admit = founders.public_key("d/operator.key"), f"node admit {file} {fingerprint}"
    for _ in range(2):
        assert founders.run("b", admit)["missing_signatures"] == 1
    assert f"make {key} an operator" in founders.stderr
    assert len(founders.run("c", "proposal list")["orders"]) == 2
    assert key not in founders.scopes()
    assert founders.run("c", admit)["missing_signatures"] == 0
    assert founders.scopes()[key] == "operate"
    for typed in (fingerprint, read(founders, file).approval_fingerprint):
        early = f"node install {file} node --fingerprint {typed}"
        assert "no certificate yet" in founders.error_of("d", early)

    line = f"node install {file} node --fingerprint {founders.run('a', admit)['fingerprint']}"
    approved = read(founders, file)
    other_ca = pki.make_ca(now_ns=0).certificate_pem
    altered = write(founders, replace(approved, authorities=approved.authorities + other_ca))
    assert "not confirmed" in founders.error_of("d", line.replace(file, altered))
    founders.request("e", 2)
    assert "another request" in founders.error_of("e", line)

    with monkeypatch.context() as patch:
        patch.setattr(install, "write_joining_profile", lambda *_: 1 / 0)
        assert founders._invoke("d", line).exit_code == 1
    shutil.copy(founders.directory / "a" / file, founders.directory / "sent.json")
    profile = founders.run("d", line)["profile"]
    assert NodeIdentity.load(founders.directory / "d/node", 2).ca_pem == approved.authorities
    assert "already installed" in founders.error_of("d", line.replace(file, "../sent.json"))
    listed = founders.run("d", f"provider list -p {profile}")
    assert {x["public_key"]: x["holder"] for x in listed["keys"]}[key] == "provider-2"


def test_a_removal_ends_every_key_and_asks_about_the_others(founders):
    key = join(founders, "d", 2)
    for number in range(16):  # more than one operator may propose at once
        founders.run("d", f"key add key-{number} --scope {'register' if number else 'audit'}")
    founders.sign_all("b")
    borrowed = founders.run("b", "key add borrowed --scope audit")["public_key"]
    founders.sign_all("c")
    assert "its own removal" in founders.error_of("d", "provider remove 2")
    founders.run("d", "principal new lab -k key-1")
    assert "may not read the complete list" in founders.error_of("d", "provider remove 2 -k lab")
    assert not founders.run("d", "provider list -k lab")["complete"]

    # C did not admit D, so only the ledger says which operator it is.
    first = founders.run("c", "provider remove 2")
    assert (first["missing_signatures"], first["deferred"]) == (1, 2)
    assert any(borrowed in each and "--holds" in each for each in first["warnings"])
    assert any("Only the order" in each for each in first["warnings"])
    assert key in founders.scopes()
    for party in "acb":
        founders.run(party, f"provider remove provider-2 --holds {borrowed}")
    assert [*founders.scopes().values()] == ["operate"] * 3
    assert founders.run("a", "provider remove 2")["changes"] == []
    assert "revoked" in founders.error_of("d", "backup copy -k key-0")


def test_a_founder_whose_operator_is_unknown_is_not_guessed(founders):
    rival = founders.run("b", "provider list")["keys"][0]["principal"]
    founders.run("b", f"principal add provider-1 {rival}")  # as an imported address book could
    # A proof needs the node's own key, and both signatures.
    made_up = ProviderProof.sign(1, SigningKey(b"1" * 32), founders.key("c/operator.key"))
    genuine = prove_provider(
        1, founders.directory / "node-1", founders.directory / "a/keys/operator.key"
    )
    framing = replace(genuine, operator_key=made_up.operator_key)
    save_proofs(founders.directory / "b", [made_up, framing])
    for options in ("", f"--holds {'ab' * 32}"):
        asked = founders.error_of("b", f"provider remove 1 {options}")
        assert all(each in asked for each in (*founders.scopes(), "--holds"))
    both = (founders.public_key(each) for each in ("a/keys/operator.key", "c/operator.key"))
    refused = founders.error_of("b", f"provider remove 1 --holds {' --holds '.join(both)}")
    assert "nobody could reach the quorum of 2 or restore" in refused
    assert "does not record" in founders.error_of("b", "provider remove 1"), "a guess was saved"
    assert "Unknown provider" in founders.error_of("b", "provider remove 7")
    assert founders.run("b", "proposal list")["orders"] == []


def test_revoking_an_operator_key_says_what_follows(founders):
    auditor = founders.run("a", "key add auditor --scope audit")["public_key"]
    founders.sign_all("b")
    assert auditor in json.dumps(founders.run("a", "key registered"))
    founders.run("c", f"key revoke {founders.public_key('a/keys/operator.key')}")
    for words in (f"keeps the AUDIT key {auditor}", "none is spare"):
        assert words in founders.stderr
    assert "must keep it" not in founders.stderr
    founders.sign_all("b")
    assert "none is spare" in founders.stderr
    assert any(auditor in each for each in founders.run("b", "provider list")["warnings"])
    for party in "bc":
        founders.run(party, f"key revoke {auditor}")
    assert auditor not in founders.scopes()

    # With no operator to spare, the old key is revoked only once the new one is in force.
    old, new = founders.public_key("b/operator.key"), founders.run("b", "key new new.key")
    (operator,) = (x for x in founders.run("b", "provider list")["keys"] if x["public_key"] == old)
    made = founders.run("b", f"provider request-key new.key --replaces {operator['holder']}")
    approve = f"provider approve-key ../b/{made['file']} {made['fingerprint']}"
    assert founders.run("c", approve)["missing_signatures"] == 1
    assert founders.run("b", f"{approve} -k operator.key")["deferred"] == 1
    assert [founders.run(each, approve)["missing_signatures"] for each in "cbb"] == [1, 0, 0]
    assert new["public_key"] in founders.scopes()
    assert old not in founders.scopes()


def test_an_operator_without_a_node_keeps_its_key(founders):
    founders.give_profile("notary", key=None)
    key = founders.run("notary", "key new operator.key")["public_key"]
    made = founders.run("notary", "provider request-key operator.key")
    file, fingerprint = f"../notary/{made['file']}", made["fingerprint"]
    assert "does not match" in founders.error_of("a", f"provider approve-key {file} {'0' * 16}")
    content = json.loads((founders.directory / "a" / file).read_text())
    for change, words in (
        ({"record": LOWER_QUORUM.hex()}, "is not a request"),
        ({"ledger": "00" * 32}, "another ledger"),
    ):
        (founders.directory / "altered.json").write_text(json.dumps(content | change))
        assert words in founders.error_of(
            "a", f"provider approve-key ../altered.json {fingerprint}"
        )
    for party in "ab":
        founders.run(party, f"provider approve-key {file} {fingerprint}")
    assert founders.scopes()[key] == "operate"
    founders.run("notary", "principal new customer")


def test_all_commands_follow_a_ca_that_was_replaced_by_signing_proposals(founders):
    first_day = (founders.directory / "a/ca.pem").read_bytes()
    planted = pki.make_ca(now_ns=time.time_ns()).certificate_pem
    (founders.directory / "planted.pem").write_bytes(planted)
    (founders.directory / "b/ca.pem").write_bytes(first_day + planted)
    for line in ("add ../planted.pem", f"add ../planted.pem {'0' * 16}"):
        assert "not confirmed" in founders.error_of("c", f"authority {line}")
    assert "No such file" in founders.error_of("c", "authority add mistyped.pem")
    assert "does not list" in founders.error_of("b", "authority end ../planted.pem")
    assert founders.run("b", "authority add authority")["missing_signatures"] == 1
    assert len(founders.run("c", "proposal list")["orders"]) == 2
    founders.sign_all("c")
    assert "authority renew" in founders.error_of("b", "authority end ../a/ca.pem")
    founders.run("b", "authority renew")
    assert len(founders.run("b", "provider list")["authorities"]) == 2
    (founders.directory / "old.pem").write_bytes(first_day)
    assert founders.run("b", "authority end ../old.pem")["missing_signatures"] == 1
    founders.sign_all("c")
    until(lambda: len(founders.run("c", "provider list")["authorities"]) == 1, "the change's proof")
    assert (founders.directory / "c/ca.pem").read_bytes() == first_day
    assert founders.run("a", "status")["quorum"]["ok"]  # its first command since the change

    new = (founders.directory / "b/authority/ca.pem").read_text()
    founders.run("c", "node invite invitation.json")
    assert new in read(founders, "../c/invitation.json").authorities.decode()
    founders.run("c", "principal invite acme")
    assert new in json.loads((founders.directory / "c/acme.invitation.json").read_text())["ca"]
    file, fingerprint = founders.request("d", 2)
    admit = f"node admit {file} {fingerprint}"
    assert "fingerprint" not in founders.run("a", admit)
    assert "does not trust" in founders.error_of("a", f"{admit} --authority authority")
    assert "fingerprint" in founders.run("b", admit)


def test_a_proof_overrules_the_order_in_which_a_cheat_completes_two_joins(founders):
    requests = [founders.request(party, raft_id) for party, raft_id in (("d", 2), ("e", 3))]
    for file, fingerprint in requests:
        founders.run("b", f"node admit {file} {fingerprint}")
    second, third = (read(founders, file) for file, _ in requests)
    with Client.from_profile(founders.directory / "a") as client:
        draft = client.draft()
        for each in (third.operator_order, second.order, second.operator_order, third.order):
            draft.add_encoded(each)
        client.submit(draft.seal()).require_ok()
    _, revocation = founders.run("b", "provider remove 2")["changes"]
    assert founders.public_key("d/operator.key") in revocation


def with_other_operator(founders: Founders, file: str) -> tuple[str, str]:
    """Returns the command that admits a request with another operator key, and that key."""
    genuine, key = read(founders, file), founders.run("d", "key new second.key")["public_key"]
    operator = new_operator(genuine.genesis, founders.directory / "d/second.key")
    second = replace(genuine, operator_order=operator.encode())
    return f"node admit {write(founders, second)} {second.fingerprint}", key


def test_a_newcomer_with_two_requests_does_not_get_two_votes(founders):
    file, fingerprint = founders.request("d", 2)
    admit_second, second_key = with_other_operator(founders, file)
    founders.run("b", admit_second)
    assert any(second_key in each for each in founders.run("c", "provider list")["warnings"])
    admit = f"node admit {file} {fingerprint}"
    founders.run("a", admit)
    assert second_key in founders.stderr
    assert second_key in founders.error_of("c", admit)
    assert len(founders.scopes()) == 3


def test_a_provider_that_has_joined_cannot_repeat_its_request_with_another_key(founders):
    join(founders, "d", 2)
    admit_second, _ = with_other_operator(founders, "../d/node/request.json")
    assert "could be a second vote" in founders.error_of("b", admit_second)
    assert founders.run("b", "proposal list")["orders"] == []
    home = founders.directory / "a"
    with Client.from_profile(home, key=founders.directory / "d/operator.key") as cheat:
        draft = cheat.draft()
        draft.add_encoded(read(founders, "../altered.json").operator_order)
        cheat.submit(draft.seal()).require_ok()
    assert "could be a second vote" in founders.error_of("b", admit_second)
    assert len(founders.scopes()) == 4


def test_two_newcomers_at_once_join_as_advised(founders):
    requests = [founders.request(party, raft_id) for party, raft_id in (("d", 2), ("e", 3))]
    admit, other = (f"node admit {file} {fingerprint}" for file, fingerprint in requests)
    for line in (admit, other):
        founders.run("b", line)
    assert "adds a vote too" in founders.stderr
    for name in re.findall(r"\b\d+-[0-9a-f]{40}", founders.error_of("a", admit)):
        founders.run("a", f"proposal sign {name}")
    assert [founders.run("a", each)["missing_signatures"] for each in (admit, other)] == [0, 0]
    assert len(founders.scopes()) == 5


def replace_key(founders: Founders, party: str) -> str:
    """Asks for a new operator key, and returns the command that approves it."""
    old = founders.public_key(f"{party}/operator.key")
    (key,) = (x for x in founders.run("c", "provider list")["keys"] if x["public_key"] == old)
    founders.run(party, "key new new.key")
    made = founders.run(party, f"provider request-key new.key --replaces {key['principal']}")
    return f"provider approve-key ../{party}/{made['file']} {made['fingerprint']}"


def test_what_a_stolen_key_has_proposed_is_pointed_out_and_voided(founders):
    founders.run("b", "rules quorum 1")
    approve = replace_key(founders, "b")
    for party in "ac":
        founders.run(party, approve)
        assert "set the quorum to 1 operator" in founders.stderr
    assert founders.run("a", "proposal list")["orders"] == []


def test_a_key_that_is_added_during_a_removal_is_not_overlooked(founders, monkeypatch):
    join(founders, "d", 2)
    key = founders.run("d", "key add late --scope audit")["public_key"]
    assert any(key in each for each in founders.run("c", "provider remove 2")["warnings"])

    def complete_the_key(*_):
        with Client.from_profile(founders.directory / "b") as client:
            client.orders.sign(client.orders()[0])

    with monkeypatch.context() as patch:
        patch.setattr(provider, "review", complete_the_key)
        assert founders.run("a", "provider remove 2")["deferred"] == 1
    for party in "ac":
        founders.run(party, "provider remove 2")
    assert key not in founders.scopes()


def test_a_decoy_does_not_divert_a_removal(founders):
    file, fingerprint = founders.request("d", 2)
    founders.run("d", "key new decoy.key")
    decoy = prove_provider(2, founders.directory / "d/node", founders.directory / "d/decoy.key")
    altered = write(founders, replace(read(founders, file), providers=(decoy.text,)))
    for party in "ba":
        founders.run(party, f"node admit {altered} {fingerprint}")
    save_proofs(founders.directory / "c", [decoy])
    for party in "bc":
        _, revocation = founders.run(party, "provider remove 2")["changes"]
        assert founders.public_key("d/operator.key") in revocation


def test_a_ca_cannot_prevent_its_end_and_cannot_frame_a_provider(founders, monkeypatch):
    ca, now_ns = pki.read_ca(founders.directory / "a/authority"), time.time_ns()
    node = NodeIdentity.load(founders.directory / "node-1", 1)
    member = replace(node.member, client_address=founders.address)
    with monkeypatch.context() as patch:
        patch.setattr(pki, "NODE_LIFETIME", timedelta(days=3_000))
        lasting = pki.replace_certificate(ca, node.certificate_pem, 1, now_ns=now_ns)
    new = pki.make_ca(now_ns=now_ns, cluster_name="provider-1")
    pki.write_ca(founders.directory / "b/authority", new)
    nodes = Nodes(ca.certificate_pem + new.certificate_pem, ())
    nodes.offer(member, [lasting])
    founders.run("b", "authority add authority")
    (listed,) = authorities_in(new.certificate_pem)
    founders.run("c", f"authority add ../b/authority/ca.pem {listed.fingerprint.hex()}")
    assert "names provider-1 as its holder, but" in founders.stderr
    assert founders.run("b", "authority renew")["nodes"] == [{"raft_id": 1, "error": None}]
    with pytest.raises(ClusterError, match="did not accept"):
        nodes.offer(member, [lasting], within_s=0)
    end = "authority end ../a/authority/ca.pem"
    assert [founders.run(each, end)["missing_signatures"] for each in "bc"] == [1, 0]


def test_proposals_can_be_made_with_only_the_ledgers_id(founders):
    profile = founders.directory / "b/tallystick.toml"
    key = founders.directory / "b/operator.key"
    with Client.from_profile(profile) as client:
        write_key_file(key, KeyFile(client.signer.key, client.principal), replace=True)
        setting = f'ledger_id = "{client.ledger_id.hex()}"'
    profile.write_text(profile.read_text().replace('genesis = "genesis.bin"', setting))
    assert founders.run("b", "rules quorum 3")["receipt"]["missing_signatures"] == 1
    assert "none is spare" in founders.stderr


def test_replacing_several_keys_completes_and_voids_their_signatures(founders):
    for name in ("spare-1", "spare-2"):
        founders.run("b", f"key add {name} --scope operate")
        founders.sign_all("a")
    founders.run("b", "rules quorum 1")
    approve = replace_key(founders, "b")
    founders.run("b", f"{approve} -k operator.key")
    assert "loses the signature" in founders.stderr
    assert [founders.run(each, approve)["missing_signatures"] for each in "ab"] == [1, 0]
    assert [*founders.scopes().values()] == ["operate"] * 3
    assert founders.run("a", "proposal list")["orders"] == []


def test_the_list_warns_until_each_unit_that_takes_a_ceiling_has_one(founders):
    def warnings():
        return [x for x in founders.run("b", "provider list")["warnings"] if "ceiling" in x]

    founders.run("a", "principal new bank")
    for options in ("USD", "IOU --settled-in USD"):
        founders.run("a", f"unit new {options} --issuer bank")
    assert "unit ceiling" in warnings()[0]
    for party in "ac":
        founders.run(party, "unit ceiling 0 USD")
    founders.run("a", "unit allow-replacement USD")
    assert warnings() == []
    listed = founders.run("b", "provider list")["units"]
    assert [(x["ceiling"], x["replaceable"]) for x in listed] == [(None, False), ("0", True)]
