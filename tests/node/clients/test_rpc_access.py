"""Which keys get data from each RPC about alice, or about the whole ledger."""

from functools import partial

import grpc
import pytest
import pytest_asyncio
from google.protobuf.message_factory import GetMessageClass
from tests.node.access_tools import world_in

from tallystick import Scope, SigningKey
from tallystick_ledger.signing.read_token import METADATA_KEY, sign
from tallystick_node.clients.access import RULES
from tallystick_proto.v1 import ledger_pb2 as pb

pytestmark = pytest.mark.asyncio(loop_scope="module")

OWN, OFFICE = {"alice", "auditor"}, {"operator", "auditor"}
REGISTERED = OWN | OFFICE | {"bob", "channel", "node"}
REFUSALS = {grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory):
    async with world_in(tmp_path_factory.mktemp("rpcs") / "cluster") as made:
        yield made


def call(world, name, key, **overrides):
    """Starts a call as a stream, with those of the following fields that its request has."""
    fields = {
        "account": world.alice.account,
        "accounts": world.alice.account,
        "principal": world.alice.principal,
        "sequence": world.payment_sequence,
        "from_sequence": 1,
        "first_sequence": 1,
        "with_details": True,
        "group": 3,
        "idempotency_keys": b"k" * 16,
    } | overrides
    path = next(each for each in RULES if each.endswith(f"/{name}"))
    method = pb.DESCRIPTOR.pool.FindMethodByName(path[1:].replace("/", "."))
    known = {x: value for x, value in fields.items() if x in method.input_type.fields_by_name}
    request = GetMessageClass(method.input_type)(**known).SerializeToString()
    expiry_ns = world.node.authenticator.clock_ns() + 60 * 10**9
    token = sign(key, world.ledger_id, path, request, expiry_ns).encode()
    stub = world.channel.unary_stream(path, None, GetMessageClass(method.output_type).FromString)
    return stub(request, metadata=[(METADATA_KEY, token)])


async def has_data(stream, field):
    """Returns whether the next response has this field, or for None whether there is a response."""
    try:
        response = await stream.read()
    except grpc.aio.AioRpcError as error:
        if error.code() not in REFUSALS:
            raise
        return False
    return field is None or bool(getattr(response, field))


@pytest.mark.parametrize(
    ("name", "field", "allowed"),
    [
        ("ListRecords", "records", OWN),
        ("ListChanges", "records", OWN),
        ("WatchChanges", "records", OWN),
        ("GetReceipt", "receipt", OWN),
        ("GetLabels", "note", OWN),
        ("FindRecords", None, OWN),
        ("GetQuotas", None, OWN),
        ("GetPosition", None, REGISTERED),
        ("GetHealth", None, OFFICE | {"node"}),
        ("ListReads", None, OFFICE),
        ("ListOperatorActs", None, OFFICE),
        ("GetOrders", None, OFFICE),
        ("GetBlocks", None, {"auditor"}),
        ("GetEpochSignature", None, {"auditor"}),
        ("ReportBackup", None, {"auditor"}),
    ],
)
async def test_only_the_listed_keys_get_data(world, name, field, allowed):
    keys = {
        "alice": world.alice.keys[Scope.READ],
        "channel": world.alice.keys[Scope.CHANNEL],
        "bob": world.bob.owner.key,
        "auditor": world.auditor,
        "operator": world.operator,
        "node": world.node.identity.ledger_key,
        "unregistered": SigningKey(b"u" * 32),
    }
    for who, key in keys.items():
        stream = call(world, name, key)
        assert await has_data(stream, field) == (who in allowed), who
        stream.cancel()


async def test_a_receipt_is_only_for_a_record_of_the_named_account(world):
    for party in world.bob, world.stranger:
        stream = call(world, "GetReceipt", party.owner.key, account=party.account)
        assert await has_data(stream, "receipt") == (party is world.bob)


async def test_a_revoked_key_gets_no_more_records_from_its_stream(world):
    alice, key = world.alice, SigningKey(b"w" * 32)
    await world.client.keys.add(key, Scope.READ, signer=alice.owner)
    stream = call(world, "WatchChanges", key, from_sequence=world.node.reads.next_sequence)
    await stream.read()
    await world.client.keys.revoke(key.public_key, signer=alice.owner)
    await world.client.payments.transfer(alice.account, world.bob.account, 1, signer=alice.owner)
    while not stream.done():
        assert not await has_data(stream, "records")
    assert await stream.code() is grpc.StatusCode.UNAUTHENTICATED


async def test_an_auditors_stream_is_logged_before_its_first_response(world, monkeypatch):
    monkeypatch.setattr(world.node.audit_log, "_has_room", lambda: False)
    with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
        await call(world, "WatchChanges", world.auditor).read()


@pytest.mark.parametrize("oldest_first", [False, True])
async def test_pages_of_history_neither_skip_nor_repeat_a_record(world, oldest_first):
    ask = partial(call, world, "ListRecords", world.alice.owner.key, oldest_first=oldest_first)
    pages = [await ask(page_size=1).read()]
    while pages[-1].page_token and len(pages) < 20:
        pages.append(await ask(page_size=1, page_token=pages[-1].page_token).read())
    assert len(pages) > 2
    assert b"".join(each.records for each in pages) == (await ask().read()).records
