"""Read access control, tested with raw calls to a full node with TLS."""

import time
from collections.abc import AsyncIterator
from typing import Final

import grpc
import pytest
import pytest_asyncio
from tests.node.access_tools import NOBODY, PAID, PartiesNode, Refused, world_in
from tests.node.store_tools import lacks_old_log

from tallystick import HistoryFilter, LimitOf, Outcome, Presence, RecordRefused, Signer, SigningKey
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import TimestampNs, node_principal, operator_principal
from tallystick_ledger.records import Kind, Scope, Transfer
from tallystick_ledger.state_rows import (
    AccountRow,
    ChannelStatus,
    KeyRow,
    LimitRow,
    RecoveryRow,
    Table,
)
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

pytestmark = pytest.mark.asyncio(loop_scope="module")

UNAUTHENTICATED: Final = grpc.StatusCode.UNAUTHENTICATED
DENIED: Final = grpc.StatusCode.PERMISSION_DENIED
NOT_YET: Final = pb.GetEnvelopeResponse.NOT_YET
NEVER: Final = pb.GetEnvelopeResponse.NEVER
NOT_YOURS: Final = pb.GetEnvelopeResponse.NOT_YOURS
FOUND: Final = pb.GetEnvelopeResponse.FOUND
OWN_SCOPES: Final = (Scope.OWNER, Scope.SPEND, Scope.METER, Scope.READ)
# An envelope id from 1970, so log time is past any `valid_until` that it can have.
OLD_ID: Final = b"\x07" * 10 + bytes(6)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[PartiesNode]:
    async with world_in(tmp_path_factory.mktemp("reads") / "cluster") as made:
        yield made


def fresh_id() -> bytes:
    """Returns an unused envelope id with the current time."""
    return b"\x08" * 10 + (time.time_ns() // 1_000_000).to_bytes(6, "little")


# --- accounts and holds --------------------------------------------------------------------------


@pytest.mark.parametrize("scope", OWN_SCOPES)
async def test_account_is_readable_only_by_owner_keys(world: PartiesNode, scope: Scope) -> None:
    alice, bob = world.alice, world.bob
    (own,) = await world.accounts(alice.keys[scope], alice.account)
    assert AccountRow.decode(own).owner == alice.principal
    assert await world.accounts(alice.keys[scope], bob.account) == [b""]


async def test_unauthorized_account_looks_like_missing_account(world: PartiesNode) -> None:
    key, account = world.bob.owner.key, world.alice.account
    answers = []
    for asked in (account, NOBODY):
        request = pb.GetAccountsRequest(ids=asked).SerializeToString()
        answers.append(await world.read("GetAccounts", request, key))
    assert answers[0] == answers[1]


async def test_mixed_access_account_lookup_preserves_positions(world: PartiesNode) -> None:
    alice, bob = world.alice, world.bob
    rows = await world.accounts(
        bob.owner.key, NOBODY, bob.account, alice.account, bob.account, bob.account[::-1]
    )
    assert [bool(row) for row in rows] == [False, True, False, True, False]
    assert AccountRow.decode(rows[1]).credits_posted == PAID


async def test_issuance_account_is_readable_only_by_issuer(world: PartiesNode) -> None:
    (own,) = await world.accounts(world.alice.owner.key, world.alice.account)
    unit = AccountRow.decode(own).unit
    (issuance,) = await world.accounts(world.alice.owner.key, unit)
    assert AccountRow.decode(issuance).owner == world.alice.principal
    assert await world.accounts(world.bob.owner.key, unit) == [b""]


async def test_operator_node_and_channel_keys_cannot_read_accounts(world: PartiesNode) -> None:
    """The scope alone decides, even for ids that do not exist."""
    channel = world.alice.keys[Scope.CHANNEL]
    for key in (world.operator, world.node.identity.ledger_key, channel):
        for account in (world.alice.account, NOBODY):
            with pytest.raises(Refused) as caught:
                await world.accounts(key, account)
            assert caught.value.code is DENIED
            assert "or an AUDIT key" in caught.value.details


async def test_an_auditor_reads_all_accounts_and_holds(world: PartiesNode) -> None:
    accounts = [each.account for each in (world.alice, world.bob, world.stranger)]
    rows = await world.accounts(world.auditor, NOBODY, *accounts)
    assert rows[0] == b""
    owners = [AccountRow.decode(row).owner for row in rows[1:]]
    assert owners == [each.principal for each in (world.alice, world.bob, world.stranger)]
    (hold,) = await world.holds(world.auditor, world.hold)
    assert hold[:16] == world.hold


@pytest.mark.parametrize("scope", OWN_SCOPES)
async def test_hold_is_readable_only_by_payer_and_payee(world: PartiesNode, scope: Scope) -> None:
    for party in (world.alice, world.bob):
        rows = await world.holds(party.keys[scope], NOBODY, world.hold)
        assert rows[0] == b""
        assert rows[1][:48] == world.hold + world.alice.account + world.bob.account
    assert await world.holds(world.stranger.keys[scope], world.hold) == [b""]


async def test_unauthorized_hold_looks_like_missing_hold(world: PartiesNode) -> None:
    answers = []
    for asked in (world.hold, NOBODY):
        request = pb.GetHoldsRequest(ids=asked).SerializeToString()
        answers.append(await world.read("GetHolds", request, world.stranger.owner.key))
    assert answers[0] == answers[1]


async def test_channel_is_readable_only_by_payer_and_payee(world: PartiesNode) -> None:
    alice, bob, stranger = world.alice, world.bob, world.stranger
    channel = await world.client.channels.open(
        alice.account, bob.account, 9, alice.keys[Scope.CHANNEL], signer=alice.owner
    )
    await world.client.channels.close(channel.id, signer=bob.owner)  # returns the deposit
    for scope in OWN_SCOPES:
        for key in (alice.keys[scope], bob.keys[scope]):
            rows = await world.channels(key, NOBODY, channel.id)
            assert rows[0] == b""
            assert rows[1][:48] == channel.id + alice.account + bob.account
        assert await world.channels(stranger.keys[scope], channel.id) == [b""]
    assert (await world.channels(world.auditor, channel.id))[0][:16] == channel.id
    with pytest.raises(Refused) as caught:
        await world.channels(alice.keys[Scope.CHANNEL], channel.id)
    assert caught.value.code is DENIED
    (row,) = await world.client.channels.get([channel.id], signer=bob.owner)
    assert row is not None
    assert (row.deposit, row.paid, row.status) == (9, 0, ChannelStatus.CLOSED)
    assert row.key == channel.key.public_key


# --- limits --------------------------------------------------------------------------------------


async def test_limits_are_hidden_from_other_principals(world: PartiesNode) -> None:
    alice = world.alice
    (row,) = await world.client.accounts.get_many([alice.account], signer=alice.owner)
    assert row is not None
    of = LimitOf.account(alice.account)
    await world.client.limits.set(of, row.unit, 10**9, signer=alice.owner)

    async def limits(key: SigningKey, principal: bytes) -> bytes:
        request = pb.GetLimitsRequest(principal=principal).SerializeToString()
        return await world.read("GetLimits", request, key)

    for scope in OWN_SCOPES:
        answer = pb.GetLimitsResponse.FromString(await limits(alice.keys[scope], alice.principal))
        assert LimitRow.decode(answer.rows).amount == 10**9
        stranger = world.stranger.keys[scope]
        assert await limits(stranger, alice.principal) == await limits(stranger, NOBODY)
    answer = pb.GetLimitsResponse.FromString(await limits(world.auditor, alice.principal))
    assert len(answer.rows) == 120
    with pytest.raises(Refused) as caught:
        await limits(alice.keys[Scope.CHANNEL], alice.principal)
    assert caught.value.code is DENIED
    # Any key may read zones.
    answer = pb.GetLimitsResponse.FromString(await limits(alice.keys[Scope.CHANNEL], b""))
    assert (answer.rows, answer.zones) == (b"", b"")
    await world.client.limits.end(of, row.unit, signer=alice.owner)


async def test_key_recovery_is_hidden_from_other_principals(world: PartiesNode) -> None:
    alice, vault, heir = world.alice, SigningKey(b"\x51" * 32), SigningKey(b"\x52" * 32)
    await world.client.keys.add(vault, Scope.RECOVERY, signer=alice.owner)
    await world.client.keys.recover(heir, signer=Signer(vault, alice.principal))
    request = pb.GetLimitsRequest(principal=alice.principal).SerializeToString()
    for key in (*(alice.keys[scope] for scope in OWN_SCOPES), world.auditor):
        answer = pb.GetLimitsResponse.FromString(await world.read("GetLimits", request, key))
        assert RecoveryRow.decode(answer.recovery).key == heir.public_key
    stranger = world.stranger.keys[Scope.READ]
    answer = pb.GetLimitsResponse.FromString(await world.read("GetLimits", request, stranger))
    assert answer.recovery == b""
    with pytest.raises(Refused):
        await world.read("GetLimits", request, vault)
    await world.client.keys.veto(heir.public_key, signer=alice.owner)


async def test_key_list_is_hidden_from_other_principals(world):
    alice = world.alice
    request = pb.GetKeysRequest(principal=alice.principal).SerializeToString()
    for key in (*(alice.keys[scope] for scope in OWN_SCOPES), world.auditor):
        rows = pb.GetKeysResponse.FromString(await world.read("GetKeys", request, key)).rows
        found = [KeyRow.decode(rows[at : at + 80]) for at in range(0, len(rows), 80)]
        assert {row.key for row in found} >= {key.public_key for key in alice.keys.values()}
        assert {row.principal for row in found} == {alice.principal}
        assert [row.registered_at for row in found] == sorted(row.registered_at for row in found)
    with pytest.raises(Refused) as caught:
        await world.read("GetKeys", request, world.stranger.keys[Scope.READ])
    assert caught.value.code is DENIED
    odd = pb.GetKeysRequest(principal=bytes(15)).SerializeToString()
    with pytest.raises(Refused) as caught:
        await world.read("GetKeys", odd, alice.owner.key)
    assert caught.value.code is grpc.StatusCode.INVALID_ARGUMENT


@pytest.mark.parametrize(
    ("principal", "zones"), [(bytes(15), b""), (b"", bytes(17)), (b"", bytes(65 * 16))]
)
async def test_invalid_limits_request_is_rejected(
    world: PartiesNode, principal: bytes, zones: bytes
) -> None:
    request = pb.GetLimitsRequest(principal=principal, zones=zones).SerializeToString()
    with pytest.raises(Refused) as caught:
        await world.read("GetLimits", request, world.alice.owner.key)
    assert caught.value.code is grpc.StatusCode.INVALID_ARGUMENT


async def test_mandates_claims_and_disputes_are_readable_by_their_parties(
    world: PartiesNode,
) -> None:
    alice, bob, stranger = world.alice, world.bob, world.stranger
    cited = world.payment_sequence
    await world.client.disputes.open(cited, 1, signer=alice.owner)
    for party in (alice, bob):
        asked = pb.GetDisputesRequest(principal=party.principal).SerializeToString()
        for key in (*(party.keys[scope] for scope in OWN_SCOPES), world.auditor):
            answer = pb.GetDisputesResponse.FromString(await world.read("GetDisputes", asked, key))
            assert answer.rows[:8] == cited.to_bytes(8, "little")
            assert len(answer.rows) == 128
        denied = (stranger.owner.key, party.keys[Scope.CHANNEL], world.operator)
        for method in ("GetDisputes", "GetClaims", "GetMandates"):
            for key in denied:
                with pytest.raises(Refused) as caught:
                    await world.read(method, asked, key)
                assert caught.value.code is DENIED
    given = await world.client.mandates.give(
        alice.account, bob.principal, 9, expires_in_s=100, signer=alice.owner
    )
    for party in (alice, bob):
        own = pb.GetMandatesRequest(principal=party.principal).SerializeToString()
        read = await world.read("GetMandates", own, party.owner.key)
        rows = pb.GetMandatesResponse.FromString(read).rows
        assert (rows[:16], len(rows)) == (given.id, 136)
    own = pb.GetClaimsRequest(principal=alice.principal, limit=3).SerializeToString()
    claims = pb.GetClaimsResponse.FromString(await world.read("GetClaims", own, alice.owner.key))
    assert (claims.rows, claims.next_sequence > cited) == (b"", True)
    for wrong in (
        pb.GetClaimsRequest(),
        pb.GetClaimsRequest(principal=alice.principal, after=b"short"),
        pb.GetClaimsRequest(principal=alice.principal, limit=4_097),
    ):
        for method in ("GetClaims", "GetMandates"):
            with pytest.raises(Refused) as caught:
                await world.read(method, wrong.SerializeToString(), alice.owner.key)
            assert caught.value.code is grpc.StatusCode.INVALID_ARGUMENT
    await world.client.disputes.answer(cited, 0, signer=bob.owner)


async def test_grants_are_readable_by_their_parties(world: PartiesNode) -> None:
    alice, bob, stranger = world.alice, world.bob, world.stranger
    made = await world.client.grants.make(
        alice.account, bob.principal, 1, ends_in_s=3_600, signer=alice.owner
    )
    for party in (alice, bob):
        asked = pb.GetGrantsRequest(principal=party.principal).SerializeToString()
        for key in (*(party.keys[scope] for scope in OWN_SCOPES), world.auditor):
            answer = pb.GetGrantsResponse.FromString(await world.read("GetGrants", asked, key))
            assert (answer.rows[:16], len(answer.rows)) == (made.id, 336)
        for key in (stranger.owner.key, party.keys[Scope.CHANNEL], world.operator):
            with pytest.raises(Refused) as caught:
                await world.read("GetGrants", asked, key)
            assert caught.value.code is DENIED
    for wrong in (
        pb.GetGrantsRequest(),
        pb.GetGrantsRequest(principal=alice.principal, after=b"x"),
        pb.GetGrantsRequest(principal=alice.principal, limit=1_025),
    ):
        with pytest.raises(Refused) as caught:
            await world.read("GetGrants", wrong.SerializeToString(), alice.owner.key)
        assert caught.value.code is grpc.StatusCode.INVALID_ARGUMENT
    await world.client.grants.claw_back(made.id, signer=alice.owner)


# --- envelopes -----------------------------------------------------------------------------------


@pytest.mark.parametrize("scope", OWN_SCOPES)
async def test_envelope_is_readable_only_by_signing_principal(
    world: PartiesNode, scope: Scope
) -> None:
    alice, bob = world.alice, world.bob
    found = await world.envelope_at(alice.keys[scope], world.payment_sequence)
    assert (found.presence, found.envelope) == (FOUND, world.payment)
    envelope_id = world.payment[80:96]
    by_id = await world.envelope_by_id(alice.keys[scope], alice.principal, envelope_id)
    assert by_id.envelope == world.payment
    assert (await world.envelope_at(bob.keys[scope], world.payment_sequence)).presence == NOT_YET


async def test_unauthorized_sequence_number_looks_like_missing_envelope(world: PartiesNode) -> None:
    key = world.bob.owner.key
    answers = [
        (await world.envelope_at(key, sequence)).SerializeToString()
        for sequence in (world.payment_sequence, 1 << 40, 0)
    ]
    assert answers[0] == answers[1] == answers[2]


async def test_envelope_lookup_under_another_principal_is_always_denied(world: PartiesNode) -> None:
    """The response must not be NEVER, which would imply that paying again is safe."""
    key, principals = world.bob.owner.key, (world.alice.principal, NOBODY)
    refusals = set()
    for principal in principals:
        for envelope_id in (world.payment[80:96], OLD_ID, fresh_id()):
            with pytest.raises(Refused) as caught:
                await world.envelope_by_id(key, principal, envelope_id)
            refusals.add((caught.value.code, caught.value.details))
    ((code, details),) = refusals
    assert code is DENIED
    assert world.bob.principal.hex() in details


async def test_owner_lookup_distinguishes_not_yet_from_never(world: PartiesNode) -> None:
    key, principal = world.bob.owner.key, world.bob.principal
    assert (await world.envelope_by_id(key, principal, fresh_id())).presence == NOT_YET
    assert (await world.envelope_by_id(key, principal, OLD_ID)).presence == NEVER
    # Under the caller's own principal, another principal's envelope id is just an unused id.
    taken = await world.envelope_by_id(key, principal, world.payment[80:96])
    assert taken.presence == NOT_YET


async def test_node_with_partial_log_does_not_report_never(world: PartiesNode) -> None:
    whole = world.node.store.segments.row
    lacks_old_log(world.node.store)
    try:
        for ask in (
            world.envelope_by_id(world.bob.owner.key, world.bob.principal, OLD_ID),
            world.envelope_at(world.bob.owner.key, world.payment_sequence),
        ):
            with pytest.raises(Refused) as caught:
                await ask
            assert caught.value.code is grpc.StatusCode.UNAVAILABLE
        later = await world.envelope_at(world.bob.owner.key, 1 << 40)
        assert later.presence == NOT_YET
        assert (await world.envelope_at(world.auditor, world.payment_sequence)).presence == FOUND
    finally:
        world.node.store.segments.row = whole


async def test_operators_and_nodes_read_only_their_own_envelopes(world: PartiesNode) -> None:
    (first,) = {(await world.envelope_at(world.operator, 1)).presence}
    assert first == FOUND
    node_key = world.node.identity.ledger_key
    assert (await world.envelope_at(node_key, 1)).presence == NOT_YET
    own = node_principal(world.ledger_id, 1)
    assert (await world.envelope_by_id(node_key, own, fresh_id())).presence == NOT_YET
    assert (await world.envelope_at(world.operator, world.payment_sequence)).presence == NOT_YET


async def test_an_auditor_sees_everybodys_envelopes(world: PartiesNode) -> None:
    found = await world.envelope_at(world.auditor, world.payment_sequence)
    assert (found.presence, found.envelope) == (FOUND, world.payment)
    alice = world.alice.principal
    by_id = await world.envelope_by_id(world.auditor, alice, world.payment[80:96])
    assert by_id.envelope == world.payment
    assert (await world.envelope_by_id(world.auditor, alice, OLD_ID)).presence == NEVER
    assert (await world.envelope_at(world.auditor, 1 << 40)).presence == NOT_YET


@pytest.mark.parametrize("scope", OWN_SCOPES)
async def test_an_id_without_a_principal_is_looked_up_in_the_whole_ledger(
    world: PartiesNode, scope: Scope
) -> None:
    """NEVER is then true for everyone, and others learn only that the id is in use."""
    paid = world.payment[80:96]
    own = await world.envelope_by_id(world.alice.keys[scope], b"", paid)
    assert (own.presence, own.envelope) == (FOUND, world.payment)
    for key in (world.bob.keys[scope], world.operator, world.node.identity.ledger_key):
        other = await world.envelope_by_id(key, b"", paid)
        wanted = pb.GetEnvelopeResponse(presence=NOT_YOURS, next_sequence=other.next_sequence)
        assert other == wanted
        assert (await world.envelope_by_id(key, b"", fresh_id())).presence == NOT_YET
        assert (await world.envelope_by_id(key, b"", OLD_ID)).presence == NEVER
    read = await world.envelope_by_id(world.auditor, b"", paid)
    assert (read.presence, read.envelope) == (FOUND, world.payment)


async def test_a_channel_key_sees_no_envelopes(world: PartiesNode) -> None:
    key, alice = world.alice.keys[Scope.CHANNEL], world.alice.principal
    for ask in (
        world.envelope_at(key, world.payment_sequence),
        world.envelope_by_id(key, alice, world.payment[80:96]),
    ):
        with pytest.raises(Refused, match="scope CHANNEL cannot read envelopes") as caught:
            await ask
        assert caught.value.code is DENIED


# --- status --------------------------------------------------------------------------------------


async def test_status_is_public_but_digest_requires_key(world: PartiesNode) -> None:
    plain = pb.GetStatusRequest(linearizable=True).SerializeToString()
    status = pb.GetStatusResponse.FromString(await world.call("GetStatus", plain))
    assert (status.role, status.state_digest) == ("leader", b"")
    wanted = pb.GetStatusRequest(with_state_digest=True).SerializeToString()
    with pytest.raises(Refused) as caught:
        await world.call("GetStatus", wanted)
    assert caught.value.code is UNAUTHENTICATED
    for key in (world.operator, world.node.identity.ledger_key, *world.alice.keys.values()):
        answer = pb.GetStatusResponse.FromString(await world.read("GetStatus", wanted, key))
        assert len(answer.state_digest) == 32


async def test_the_status_counts_open_holds_only(world: PartiesNode) -> None:
    """Holds that have ended but are still retained do not count."""
    alice, bob = world.alice, world.bob
    before = (await world.client.status(linearizable=True)).open_hold_count
    hold = await world.client.holds.reserve(alice.account, bob.account, 1, signer=alice.owner)
    assert (await world.client.status(linearizable=True)).open_hold_count == before + 1
    await world.client.holds.release(hold.id, signer=bob.owner)
    assert (await world.client.status(linearizable=True)).open_hold_count == before


async def test_token_is_ignored_on_public_rpc(world: PartiesNode) -> None:
    request = pb.GetStatusRequest().SerializeToString()
    assert await world.call("GetStatus", request, b"nonsense")


# --- keys ----------------------------------------------------------------------------------------


async def test_unregistered_key_is_unauthenticated(world: PartiesNode) -> None:
    with pytest.raises(Refused, match="is not registered") as caught:
        await world.accounts(SigningKey(b"\xfe" * 32), world.alice.account)
    assert caught.value.code is UNAUTHENTICATED


async def test_revoked_key_loses_read_access(world: PartiesNode) -> None:
    """The revocation applies from the next linearizable read."""
    key = SigningKey(b"\xfd" * 32)
    bob = world.bob
    await world.client.keys.add(key, Scope.SPEND, signer=bob.owner)
    assert await world.accounts(key, bob.account) != [b""]
    request = pb.GetAccountsRequest(ids=bob.account).SerializeToString()
    call = ("GetAccounts", request, world.token(key, "GetAccounts", request))
    assert await world.call(*call)
    await world.client.keys.revoke(key.public_key, signer=bob.owner)
    for again in (world.accounts(key, bob.account), world.call(*call)):
        with pytest.raises(Refused, match="is revoked") as caught:
            await again
        assert caught.value.code is UNAUTHENTICATED


async def test_expired_key_loses_read_access(world: PartiesNode) -> None:
    """Expiry uses the node's clock, because log time stands still on an idle ledger."""
    key, bob = SigningKey(b"\xfc" * 32), world.bob
    until_ns = TimestampNs(time.time_ns() + 20_000_000_000)
    await world.client.keys.add(key, Scope.SPEND, until_ns=until_ns, signer=bob.owner)
    assert await world.accounts(key, bob.account) != [b""]
    now_ns = world.node.authenticator.clock_ns
    world.node.authenticator.clock_ns = lambda: until_ns
    try:
        with pytest.raises(Refused, match=r"the key .* has expired") as caught:
            await world.accounts(key, bob.account)
    finally:
        world.node.authenticator.clock_ns = now_ns
    assert caught.value.code is UNAUTHENTICATED


async def test_only_operators_can_add_audit_keys(world: PartiesNode) -> None:
    key = SigningKey(b"\xfb" * 32)
    with pytest.raises(RecordRefused) as caught:
        await world.client.keys.add(key, Scope.AUDIT, signer=world.alice.owner)
    assert caught.value.refusal is Code.SCOPE_DENIED
    with pytest.raises(Refused, match="is not registered"):
        await world.accounts(key, world.alice.account)


@pytest.mark.parametrize("name", ["auditor", "reader"])
async def test_read_only_key_cannot_pay(world: PartiesNode, name: str) -> None:
    alice, bob = world.alice, world.bob
    signer = {
        "auditor": Signer(world.auditor, operator_principal(world.ledger_id, 0)),
        "reader": Signer(alice.keys[Scope.READ], alice.principal),
    }[name]
    before = await world.accounts(world.auditor, alice.account)
    with pytest.raises(RecordRefused) as caught:
        await world.client.payments.transfer(alice.account, bob.account, 1, signer=signer)
    assert caught.value.refusal is Code.SCOPE_DENIED
    assert await world.accounts(world.auditor, alice.account) == before


# --- the audit log of auditors' reads ------------------------------------------------------------


async def trail(world: PartiesNode, asker: SigningKey, **wanted: object) -> list[pb.AuditRead]:
    request = pb.ListReadsRequest(**wanted).SerializeToString()  # type: ignore[arg-type]
    answer = pb.ListReadsResponse.FromString(await world.read("ListReads", request, asker))
    assert answer.raft_id == 1
    assert 0 < answer.complete_since_ns < time.time_ns()
    return list(answer.reads)


async def test_auditor_reads_are_recorded_in_audit_log(world: PartiesNode) -> None:
    """The entry can be found by the requested account and by its owner."""
    alice, bob, stranger = world.alice, world.bob, world.stranger
    before = await trail(world, world.operator, page_size=1)
    behind = before[0].number if before else 0
    await world.accounts(alice.owner.key, alice.account)  # an owner's own reads are not logged
    await world.accounts(world.auditor, alice.account)
    await world.holds(world.auditor, world.hold)
    await world.rows(world.auditor, table=Table.HOLD, keys=world.hold)
    await world.envelope_at(world.auditor, world.payment_sequence)
    with pytest.raises(Refused):
        await world.read("GetKeys", b"", world.auditor)
    new = await trail(world, world.operator, behind=behind, oldest_first=True)
    assert [(each.method, each.answered) for each in new] == [
        ("GetAccounts", True),
        ("GetHolds", True),
        ("GetRows", True),
        ("GetEnvelope", True),
        ("GetKeys", False),
    ]
    assert {each.key for each in new} == {world.auditor.public_key}
    assert new[0].asked == f"ids={alice.account.hex()}"
    assert new[2].asked == f"table=HOLD keys={world.hold.hex()}"
    assert new[3].asked == f"sequence={world.payment_sequence}"
    for wanted, count in ((alice, 4), (bob, 3), (stranger, 0)):
        for about in (wanted.account, wanted.principal):
            found = await trail(
                world, world.operator, about=about, behind=behind, oldest_first=True
            )
            assert len(found) == count


async def test_reading_audit_log_is_restricted_and_audited(world: PartiesNode) -> None:
    await trail(world, world.auditor, about=world.stranger.account)
    (last,) = await trail(world, world.operator, key=world.auditor.public_key, page_size=1)
    assert (last.method, last.concerned[:16]) == ("ListReads", world.stranger.account)
    for key in world.alice.keys.values():
        with pytest.raises(Refused, match="use an OPERATE or AUDIT key") as caught:
            await trail(world, key)
        assert caught.value.code is DENIED
    for odd in (pb.ListReadsRequest(about=b"x"), pb.ListReadsRequest(page_size=501)):
        with pytest.raises(Refused) as caught:
            await world.read("ListReads", odd.SerializeToString(), world.operator)
        assert caught.value.code is grpc.StatusCode.INVALID_ARGUMENT


@pytest.mark.parametrize("oldest_first", [False, True])
async def test_operator_actions_are_listed_for_operators_and_auditors(
    world: PartiesNode, *, oldest_first: bool
) -> None:
    found: list[int] = []
    asked = pb.ListOperatorActsRequest(page_size=2, oldest_first=oldest_first)
    while not found or asked.behind:
        request = asked.SerializeToString()
        answer = await world.read("ListOperatorActs", request, world.auditor)
        page = pb.ListOperatorActsResponse.FromString(answer)
        assert 0 < len(page.acts) <= 2
        assert {act.operator for act in page.acts} == {1}
        found += [act.envelope.first_sequence for act in page.acts]
        asked.behind = page.behind
    assert found == sorted(found, reverse=not oldest_first)
    kinds = []
    for sequence in sorted(found)[:5]:
        envelope = (await world.envelope_at(world.operator, sequence)).envelope
        kinds.append(Kind(int.from_bytes(envelope[256:258], "little")))
    assert kinds == [Kind.PRINCIPAL, Kind.PRINCIPAL, Kind.PRINCIPAL, Kind.UNIT, Kind.KEY]
    for key in world.alice.keys.values():
        with pytest.raises(Refused, match="use an OPERATE or AUDIT key"):
            await world.read("ListOperatorActs", b"", key)


async def test_auditor_read_fails_when_audit_log_is_unwritable(
    world: PartiesNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.node.audit_log, "_has_room", lambda _queued_bytes: False)
    with pytest.raises(Refused, match="try another node") as caught:
        await world.accounts(world.auditor, world.alice.account)
    assert caught.value.code is grpc.StatusCode.UNAVAILABLE
    assert await world.accounts(world.alice.owner.key, world.alice.account) != [b""]


# --- writes --------------------------------------------------------------------------------------


async def test_writing_needs_no_token(world: PartiesNode) -> None:
    draft = world.client.draft(Signer(world.alice.keys[Scope.SPEND], world.alice.owner.principal))
    draft.add(Transfer(world.alice.account, world.bob.account, 1))
    envelope = draft.seal()
    request = wire.encode_submit_request(envelope.envelope)
    answer = wire.decode_submit_response(await world.call("Submit", request))
    assert int.from_bytes(answer.outcomes[:2], "little") == 0
    info = await world.client.resolve(envelope)
    assert info.presence is Presence.FOUND


async def test_a_mandates_history_is_readable_only_by_its_parties(world: PartiesNode) -> None:
    client, alice, bob = world.client, world.alice, world.bob
    terms = alice.account, bob.principal, 5
    given = await client.mandates.give(*terms, expires_in_s=600, signer=alice.owner)
    await client.mandates.end(given.id, signer=alice.owner)
    await client.mandates.give(
        alice.account, world.stranger.principal, 5, expires_in_s=600, signer=alice.owner
    )
    kinds = Kind.MANDATE_END, Kind.MANDATE
    wanted = HistoryFilter(kinds, Outcome.EXECUTED, since_ns=given.receipt.timestamp_ns)
    for reader, expected in ((bob, [*kinds]), (world.stranger, [])):
        history = client.history(alice.account, wanted=wanted, signer=reader.owner)
        assert [each.kind async for each in history] == expected
