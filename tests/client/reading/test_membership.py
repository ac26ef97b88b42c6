"""A client tracks membership changes, even if one node lies."""

import asyncio
import hashlib
import ssl
import time
from dataclasses import replace
from pathlib import Path

import pytest
from tests.client.reading.membership_nodes import AUTHORITY, DEAD, Teller, client_of, telling
from tests.differential.builders.raw_proposals import LEARNER, authority
from tests.ledger.governance.membership_history import CERTIFICATE, OPERATORS, Ledger, Story, story

from tallystick import limits
from tallystick.errors import ConfigurationError
from tallystick.reading import membership
from tallystick.texts.members_files import authorities
from tallystick_admin import pki
from tallystick_ledger.governance.members_file import MembersFile, file_name
from tallystick_ledger.proofs import merkle
from tallystick_ledger.records import NodeRole
from tallystick_proto.v1.ledger_pb2 import GetMembersRequest, GetMembersResponse

__all__ = ["story"]


async def test_refresh_discovers_the_current_membership(story: Story, tmp_path: Path) -> None:
    ledger, file, *_ = story
    tellers = [Teller(raft_id, file.steps) for raft_id in (3, 4, 5)]
    removed = Teller(1, file.steps[:2])  # still running, but not trusted to confirm payments
    async with telling(*tellers, removed):
        places = tuple(teller.place for teller in tellers)
        pool, members = client_of(
            ledger.genesis, removed.place, places[0], home=tmp_path, chance=0.9
        )
        assert (await members.refresh()).newest.voters == {3, 4, 5}
        assert pool.addresses == pool.witnesses == places
        assert members.file.certificates == (CERTIFICATE,)
        counts = [teller.asked for teller in tellers]
        await members.refresh()
        assert sum(teller.asked for teller in tellers) == sum(counts) + 1, "one is asked for news"
        await pool.close()
        # Every node in the profile has since left.
        pool, members = client_of(ledger.genesis, removed.place, home=tmp_path)
        assert pool.addresses == places
        assert (await members.refresh()) == file.verify(ledger.genesis)
        await pool.close()


async def test_node_cannot_claim_the_addresses_of_other_nodes(story: Story) -> None:
    """A lying node gives its own address for all nodes, so that it could confirm payments alone."""
    ledger, file, *_ = story
    liar, removed = Teller(3, file.steps), Teller(1)
    async with telling(liar, removed):
        liar.addresses = dict.fromkeys((3, 4, 5), f"peer:1 {liar.place}") | {9: "no address"}
        pool, members = client_of(ledger.genesis, liar.place, removed.place)
        assert (await members.refresh()).newest.voters == {3, 4, 5}
        assert pool.witnesses == (liar.place, removed.place), "as configured"
        assert members.file.addresses.keys() == {3}
        await pool.close()


async def test_one_node_cannot_hide_a_membership_change(story: Story) -> None:
    ledger, file, *_ = story
    liar, honest = Teller(3), Teller(4, file.steps)
    async with telling(liar, honest):
        pool, members = client_of(ledger.genesis, liar.place, honest.place, chance=0.0)
        assert not (await members.refresh()).newest.number
        pool, members = client_of(ledger.genesis, liar.place, honest.place, chance=0.9)
        assert (await members.refresh()).newest.voters == {3, 4, 5}
        await pool.close()


async def test_one_node_cannot_make_clients_dial_many_addresses(story: Story) -> None:
    """Otherwise one node could make all clients flood a third party."""
    ledger, file, *_ = story
    liar, visited = Teller(3, file.steps), Teller(4, file.steps)
    async with telling(liar, visited):
        liar.addresses = {3: f"peer:1 {liar.place}", 4: "peer:1" + f" {visited.place}" * 100}
        pool, members = client_of(ledger.genesis, liar.place)
        assert (await members.refresh()).newest.voters == {3, 4, 5}
        assert not visited.asked
        await pool.close()


@pytest.mark.thorough
async def test_omitted_ca_change_is_learned_from_another_node(story: Story, tmp_path: Path) -> None:
    """A lying node omits the TLS authority changes. They are still learned from another node."""
    ledger, file, *_ = story
    liar, honest = Teller(3, file.steps[1:-1]), Teller(4, file.steps)
    async with telling(liar, honest):
        liar.addresses = {3: f"peer:1 {liar.place}"}
        pool, members = client_of(ledger.genesis, liar.place, home=tmp_path)
        await members.refresh()
        assert not members.history.authorities
        await pool.close()
        pool, members = client_of(ledger.genesis, honest.place, home=tmp_path)
        assert (await members.refresh()) == file.verify(ledger.genesis)
        await pool.close()


async def test_known_membership_history_is_never_rolled_back(story: Story, tmp_path: Path) -> None:
    """A removed node also cannot extend the history, whatever keys it still has."""
    ledger, file, *_ = story
    teller = Teller(3, file.steps)
    async with telling(teller):
        pool, members = client_of(ledger.genesis, teller.place, home=tmp_path)
        known = await members.refresh()
        fork = Ledger()
        fork.invite(4)
        forged = fork.step(LEARNER, 4, 1, by=(1, 2, 3))
        kept = (tmp_path / file_name(ledger.genesis.ledger_id)).read_bytes()
        for steps in ((), file.steps[:3], (*file.steps, forged), (forged,) * 20):
            teller.steps = steps
            assert await members.refresh() == known
        assert (tmp_path / file_name(ledger.genesis.ledger_id)).read_bytes() == kept
        await pool.close()


async def test_node_cannot_add_an_unapproved_ca(story: Story) -> None:
    ledger, file, *_ = story
    teller = Teller(3, file.steps, certificates=(b"a stranger's", CERTIFICATE))
    async with telling(teller):
        pool, members = client_of(ledger.genesis, teller.place)
        await members.refresh()
        assert members.file.certificates == (CERTIFICATE,)
        await pool.close()


def test_invalid_cached_members_file_is_rejected(story: Story, tmp_path: Path) -> None:
    ledger, file, *_ = story
    path = tmp_path / file_name(ledger.genesis.ledger_id)
    other = replace(file, steps=file.steps[2:])
    for text in ("nonsense", other.encode(), MembersFile(Ledger(quorum=2).genesis).encode()):
        path.write_text(text)
        with pytest.raises(ConfigurationError, match="Invalid members file"):
            client_of(ledger.genesis, DEAD, home=tmp_path)


async def test_client_follows_a_ca_rotation(tmp_path: Path) -> None:
    """Operators add a new authority, nodes get its certificates, and the old one is retired."""
    ledger, later = Ledger(), pki.make_ca(now_ns=time.time_ns())
    old, new = (
        ssl.PEM_cert_to_DER_cert(each.certificate_pem.decode()) for each in (AUTHORITY, later)
    )
    steps = [
        ledger.send(OPERATORS[0], authority(operation, hashlib.sha256(each).digest()))
        for operation, each in ((1, old), (1, new), (2, old))
    ]
    first = Teller(1, tuple(steps[:2]), certificates=(old, new))
    async with telling(first):
        pool, members = client_of(ledger.genesis, first.place, home=tmp_path)
        await members.refresh()
        assert members.file.certificates == (old, new)
        await pool.close()
    changed = Teller(1, tuple(steps), certificates=(new,), signed_by=later)
    async with telling(changed):
        pool, members = client_of(ledger.genesis, changed.place, home=tmp_path)
        assert (await members.refresh()).ended == {hashlib.sha256(old).digest()}
        await pool.close()
    async with telling(first):  # with a certificate from the retired authority
        first.steps, first.asked = tuple(steps), 0
        pool, members = client_of(ledger.genesis, first.place, home=tmp_path)
        await members.refresh()
        assert not first.asked
        await pool.close()


async def test_stale_process_does_not_overwrite_a_newer_members_file(
    story: Story, tmp_path: Path
) -> None:
    ledger, file, *_ = story
    teller, path = Teller(3, file.steps[:5]), tmp_path / file_name(ledger.genesis.ledger_id)
    async with telling(teller):
        pool, members = client_of(ledger.genesis, teller.place, home=tmp_path)
        path.write_text(file.encode())
        await members.refresh()
        assert path.read_text() == file.encode()
        await pool.close()


def test_client_never_falls_back_to_system_cas() -> None:
    """gRPC falls back to the system's CAs if given none, and this ledger has retired all its
    own.
    """
    ledger, old = Ledger(), ssl.PEM_cert_to_DER_cert(AUTHORITY.certificate_pem.decode())
    steps = [
        ledger.send(OPERATORS[0], authority(operation, hashlib.sha256(old).digest()))
        for operation in (1, 2)
    ]
    file = MembersFile(ledger.genesis, tuple(steps))
    trusted = authorities(AUTHORITY.certificate_pem, file, file.verify(ledger.genesis))
    assert trusted == AUTHORITY.certificate_pem


async def test_a_change_that_is_proved_by_a_later_checkpoint_is_rejected() -> None:
    """A backup could not use the proof, and the profile would keep it permanently."""
    ledger = Ledger()
    ledger.invite(4)
    exact = ledger.step(NodeRole.LEARNER, 4, 1, (1, 2, 3))
    ledger.invite(5)
    path = merkle.inclusion_proof([each.leaf_hash() for each in ledger.leaves], exact.leaf_index)
    late = replace(exact, log_path=tuple(path), checkpoint=ledger.checkpoint((1, 2, 3)))
    for step, number in ((late, 0), (exact, 1)):
        async with telling(node := Teller(1, (step,))):
            pool, members = client_of(ledger.genesis, node.place)
            assert (await members.refresh()).newest.number == number
            await pool.close()


@pytest.mark.thorough
async def test_an_unreachable_voter_gets_the_full_timeout_once(story: Story) -> None:
    ledger, file, *_ = story
    teller, timeouts_s = Teller(3, file.steps), []
    async with telling(teller):
        teller.addresses[4] = f"peer:1 {DEAD}"
        pool, members = client_of(ledger.genesis, teller.place)
        connect = pool.connect

        async def record(node, timeout_s, alternatives) -> None:
            if node.address == DEAD:
                timeouts_s.append(timeout_s)
            await connect(node, timeout_s, alternatives)

        pool.connect = record
        for is_periodic in (False, False, True):
            await members.refresh(is_periodic=is_periodic)
        assert [each == limits.CONNECT_TIMEOUT_S for each in timeouts_s] == [True, False, True]
        await pool.close()


@pytest.mark.thorough
async def test_refresh_does_not_wait_for_a_silent_node(story: Story, monkeypatch) -> None:
    monkeypatch.setattr(limits, "CONNECT_HEAD_START_S", 0.1)
    teller = Teller(1)
    async with telling(teller):
        pool, members = client_of(story[0].genesis, DEAD, teller.place)
        pool.node(DEAD).connect = lambda _: asyncio.Event().wait()
        async with asyncio.timeout(30):
            await members.refresh()
        assert teller.asked
        await pool.close()


async def test_an_unverified_source_adds_only_a_newer_ca_that_nobody_disputes(monkeypatch) -> None:
    own = ssl.PEM_cert_to_DER_cert(AUTHORITY.certificate_pem.decode())

    def adding(*certificates: bytes) -> Teller:
        ledger = Ledger()
        records = (authority(1, hashlib.sha256(each).digest()) for each in certificates)
        return Teller(1, tuple(ledger.send(OPERATORS[0], x) for x in records), {}, certificates)

    async def fetch(address: str, behind: int) -> GetMembersResponse:
        return await tellers[address].answer(GetMembersRequest(behind=behind), None)

    monkeypatch.setattr(membership, "get_members_unverified", fetch)
    monkeypatch.setattr(membership, "proxy_variable", lambda _: "")
    rotated = adding(own, b"new")
    for first, second, trusted in (
        (adding(own), rotated, (b"new",)),
        (adding(own, b"forged", b"longer"), rotated, ()),
        (adding(b"older", own), adding(), ()),
    ):
        tellers = {"first:1": first, "second:1": second}
        _, members = client_of(Ledger().genesis, *tellers)
        await members._discover_ca()
        assert members.file.certificates == trusted


@pytest.mark.parametrize("source", ["profile", "node", "concurrent refresh"])
@pytest.mark.parametrize("start", [0, 1], ids=["whole", "without the known change"])
async def test_a_longer_history_must_contain_the_known_one(
    story: Story, tmp_path: Path, source: str, start: int
) -> None:
    genesis, steps = story[0].genesis, story[1].steps
    known, longer = MembersFile(genesis, steps[:1]), MembersFile(genesis, steps[start:3])
    path = tmp_path / file_name(genesis.ledger_id)
    path.write_text(known.encode())
    async with telling(node := Teller(3, longer.steps)):
        pool, members = client_of(genesis, node.place, home=tmp_path)
        if source == "profile":
            path.write_text(longer.encode())
            await members._reload(list)
        elif source == "node":
            assert len(await members._query_all([node.place], ())) == 1 - start
            await members.refresh()
        else:
            update = membership._MembershipUpdate(longer, longer.verify(genesis))
            await members._verify_addresses(update, is_quick=True)
        assert members.file.steps == (known if start else longer).steps
        await pool.close()
