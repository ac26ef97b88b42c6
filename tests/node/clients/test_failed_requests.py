"""An error or panic while serving a request fails only that request, and raises an alarm."""

import asyncio
from itertools import count
from unittest.mock import Mock

import grpc
import pytest
import pytest_asyncio
from tallystick_core import HistoryPageError
from tests.hostile.http2 import DATA, RawConnection, grpc_message
from tests.node.access_tools import Refused, world_in
from tests.node.clients.echo_service import ask, frames, receives

from tallystick_ledger.codes import Code
from tallystick_node.errors import DamagedLogError
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.storage.indexes import must_rebuild
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb
from tallystick_proto.v1.changes_pb2 import ListChangesRequest

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.thorough]


class PanicException(BaseException):
    """Has the name and base class of the exception that PyO3 raises for a Rust panic."""


WATCH = "/tallystick.v1.Changes/WatchChanges"
FAILURES = {
    "corrupt entry": ("payload", Mock(side_effect=DamagedLogError("secret/path"))),
    "missing entry": ("payload", Mock(return_value=None)),
    "missing index row": ("index_of_sequence", Mock(return_value=None)),
    "corrupt results": ("applied_rows", Mock(return_value=b"x")),
    "panic": ("payload", Mock(side_effect=PanicException("secret"))),
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory):
    async with world_in(tmp_path_factory.mktemp("failures") / "cluster") as world:
        yield world


def alarms(world):
    registry = world.node.metrics.registry
    return registry.get_sample_value("tallystick_alarms_total", {"kind": "failed_request"})


def read(world, method):
    account, sequence = world.alice.account, world.payment_sequence
    request = {
        "ListRecords": pb.ListRecordsRequest(account=account),
        WATCH: ListChangesRequest(accounts=account, from_sequence=1),
        "GetReceipt": pb.GetReceiptRequest(account=account, sequence=sequence),
        "GetEnvelope": pb.GetEnvelopeRequest(sequence=sequence),
        "ListOperatorActs": pb.ListOperatorActsRequest(),
        "ListReads": pb.ListReadsRequest(),
    }[method]
    return world.read(method, request.SerializeToString(), world.auditor)


async def assert_unavailable(world, method):
    before = alarms(world)
    with pytest.raises(Refused) as refusal:
        await read(world, method)
    assert refusal.value.code is grpc.StatusCode.UNAVAILABLE
    assert "secret" not in refusal.value.details
    assert alarms(world) == before + 1


@pytest.mark.parametrize("failure", FAILURES)
async def test_failed_read_is_unavailable_and_the_next_one_works(world, monkeypatch, failure):
    world.node.reads.blocks.clear()
    monkeypatch.setattr(world.node.store, *FAILURES[failure])
    for method in ("ListRecords", WATCH, "GetReceipt", "GetEnvelope", "ListOperatorActs"):
        await assert_unavailable(world, method)
    monkeypatch.undo()
    assert await read(world, "GetReceipt")


@pytest.mark.parametrize("failure", FAILURES)
async def test_resend_with_an_unreadable_result_is_unavailable(world, monkeypatch, failure):
    monkeypatch.setattr(world.node.store, *FAILURES[failure])
    before = alarms(world)
    assert (await world.node.pipeline.submit(world.payment, "a")).outcomes[0] == Code.UNAVAILABLE
    assert alarms(world) == before + 1


@pytest.mark.parametrize("invalid", [b"\1\0\0\0\1x", b"\0\xff\xff\xff\xff"])
async def test_a_stream_responds_to_its_messages_before_an_invalid_one(world, invalid):
    config, ca_pem = world.node.config, world.node.identity.ca_pem
    with await asyncio.to_thread(RawConnection, config.listen_client, ca_pem) as connection:
        body = grpc_message(wire.encode_submit_request(world.payment)) + invalid
        ask(connection, 1, wire.SUBMIT_STREAM_METHOD, body, ("grpc-encoding", "gzip"))
        await receives(connection, lambda: connection.has_ended(1))
    (response,) = frames(connection, DATA)
    assert wire.decode_submit_response(response[5:]).outcomes[0] == Code.DUPLICATE
    assert connection.status(1)


async def test_corrupt_history_page_fails_the_read_and_schedules_a_rebuild(world, monkeypatch):
    monkeypatch.setattr(world.node.history, "_search_back", Mock(side_effect=HistoryPageError()))
    await assert_unavailable(world, "ListRecords")
    assert must_rebuild(world.node.config.directory / DATABASE_DIRECTORY)


async def test_error_on_the_audit_logs_worker_fails_only_the_query(world, monkeypatch):
    await read(world, "ListReads")
    monkeypatch.setattr(world.node.audit_log._file, "page", Mock(side_effect=OverflowError()))
    await assert_unavailable(world, "ListReads")


async def test_denied_and_invalid_reads_raise_no_alarm(world):
    before = alarms(world)
    for method in ("ListReads", "ListRecords"):
        with pytest.raises(Refused):
            await world.read(method, b"", world.alice.owner.key)
    assert alarms(world) == before


async def test_panic_in_admission_fails_only_the_message_that_caused_it(world, monkeypatch):
    def admit(messages, now_ns):
        if b"bad" in messages:
            raise PanicException
        return world.node.kernel.admit(messages, now_ns)

    monkeypatch.setattr(world.node.verifier, "kernel", Mock(wraps=world.node.kernel, admit=admit))
    pipeline, before = world.node.pipeline, alarms(world)
    batch = await asyncio.gather(pipeline.submit(b"bad", "b"), pipeline.submit(world.payment, "c"))
    assert [each.outcomes[0] for each in batch] == [Code.UNAVAILABLE, Code.DUPLICATE]
    single = Submission(b"bad", "b", asyncio.Future(), 0)
    pipeline._propose_fast_path(single)
    assert (await single.reply).outcomes[0] == Code.UNAVAILABLE
    assert alarms(world) == before + 2


async def test_slow_history_pages_are_cut_short_without_losing_records(world, monkeypatch):
    history, alice = world.client.history, world.alice
    expected = [each async for each in history(alice.account, signer=alice.owner)]
    monkeypatch.setattr(world.node.history_reads, "_monotonic_s", count().__next__)
    page = await history.page(alice.account, signer=alice.owner)
    assert len(page.records) == 1 < len(expected)
    assert [each async for each in history(alice.account, signer=alice.owner)] == expected


async def test_code_that_only_serves_requests_never_exits(repository_root):
    package = repository_root / "node/tallystick_node"
    files = [*package.glob("reading/*.py"), *package.glob("clients/*.py")]
    files += [package / "writing/duplicate_lookup.py", package / "storage/indexes.py"]
    assert [each.name for each in files if "fatal(" in each.read_text()] == []
