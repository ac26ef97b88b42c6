"""ListRecords, watches and `tallystick history` on whole nodes with TLS, restarts included."""

import asyncio
import json
import random
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from typing import Final

import grpc
import pytest
import pytest_asyncio
from grpc import aio
from tests.client.whole_command import output_of
from tests.node.history_tools import (
    pay,
    pay_oneself,
)
from tests.node.history_world import GrownNode, grown_world
from tests.tiers import first_in_ci

from tallystick import HistoryFilter, HistoryRecord, Outcome, SigningKey, errors
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.transport.nodes import WATCH_CHANGES
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, CardId, NameId, TimestampNs
from tallystick_ledger.records import (
    CardTerms,
    Kind,
    Meter,
    Record,
    Reserve,
    Scope,
    ServedUsage,
    Transfer,
)
from tallystick_ledger.results import Cause
from tallystick_ledger.signing.read_token import METADATA_KEY, sign
from tallystick_node.capacities import (
    Pool,
)
from tallystick_node.clients.access import Reader
from tallystick_node.reading import history_pages as history_reads
from tallystick_node.reading import watch_dispatcher
from tallystick_proto.v1 import ledger_pb2 as pb
from tallystick_proto.v1.changes_pb2 import ListChangesRequest, ListChangesResponse

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.thorough]

INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT
NOBODY: Final = AccountId(b"\xab" * 16)


def sequences(records: Sequence[HistoryRecord]) -> list[int]:
    return [record.sequence for record in records]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[GrownNode]:
    async with grown_world(tmp_path_factory.mktemp("history") / "cluster") as grown:
        yield grown


# --- pages ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("page_size", [1, 7, 16, 1_000])
@pytest.mark.parametrize("oldest_first", first_in_ci([False, True]))
async def test_pagination_returns_full_history_at_any_page_size(
    world: GrownNode, page_size: int, oldest_first: bool
) -> None:
    expected = world.market.histories["alice"]
    found = await world.listed(page_size=page_size, oldest_first=oldest_first)
    assert sequences(found) == (expected if oldest_first else expected[::-1])


async def test_page_token_resumes_at_next_record(world: GrownNode) -> None:
    expected = world.market.histories["alice"][::-1]
    first = await world.client.history.page(world.alice, page_size=5, signer=world.market.alice)
    assert sequences(first.records) == expected[:5]
    assert first.next_sequence == world.node.reads.next_sequence
    # Records added in between do not shift the pages.
    await pay(world.client, world.market, 3)
    second = await world.client.history.page(
        world.alice, page_size=5, page_token=first.page_token, signer=world.market.alice
    )
    assert sequences(second.records) == expected[5:10]
    exact = await world.client.history.page(
        world.alice, page_size=len(expected) + 3, signer=world.market.alice
    )
    assert len(exact.records) == len(expected) + 3
    assert exact.page_token == b""


@pytest.mark.extended
@pytest.mark.parametrize("oldest_first", [False, True])
@pytest.mark.parametrize(
    ("bound", "value"),
    [("MAX_PAGE_BLOCK_BYTES", 1), ("MAX_PAGE_BYTES", 1), ("MAX_PAGE_CANDIDATES", 3)],
)
async def test_pages_cut_short_by_limits_omit_no_records(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch, bound: str, value: int, oldest_first: bool
) -> None:
    filtered = HistoryFilter(kinds=(Kind.TRANSFER,), outcome=Outcome.REFUSED)
    for wanted in (None, filtered, HistoryFilter(counterparty=world.bob)):
        monkeypatch.setattr(history_reads, bound, value)
        monkeypatch.setattr(history_reads, "MAX_PAGE_COMPARED", 5)
        short = await world.listed(wanted=wanted, oldest_first=oldest_first)
        monkeypatch.undo()
        assert short == await world.listed(wanted=wanted, oldest_first=oldest_first)
        assert short
    monkeypatch.setattr(history_reads, bound, value)
    page = await world.client.history.page(
        world.alice,
        wanted=HistoryFilter((Kind.TRANSFER,)),
        oldest_first=oldest_first,
        signer=world.market.alice,
    )
    assert len(page.records) <= value
    assert page.page_token


@pytest.mark.extended
@pytest.mark.parametrize("oldest_first", [False, True])
@pytest.mark.parametrize("candidates", [1, 3, 4_096])
async def test_counterparty_filter_returns_only_shared_records(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch, candidates: int, oldest_first: bool
) -> None:
    monkeypatch.setattr(history_reads, "MAX_PAGE_CANDIDATES", candidates)
    monkeypatch.setattr(history_reads, "MAX_PAGE_COMPARED", 2 * candidates)
    expected = sorted(set(world.market.histories["alice"]) & set(world.market.histories["bob"]))
    sides = (
        (world.alice, world.bob, world.market.alice),
        (world.bob, world.alice, world.market.bob),
    )
    for account, counterparty, signer in sides:
        for wanted in (
            HistoryFilter(counterparty=counterparty),
            HistoryFilter(kinds=(Kind.TRANSFER, Kind.CAPTURE), counterparty=counterparty),
        ):
            found = [
                record
                async for record in world.client.history(
                    account, wanted=wanted, oldest_first=oldest_first, page_size=7, signer=signer
                )
            ]
            everything = world.client.history(account, oldest_first=oldest_first, signer=signer)
            assert found == [
                record
                async for record in everything
                if record.sequence in expected and (not wanted.kinds or record.kind in wanted.kinds)
            ]
            assert found


@pytest.mark.parametrize("oldest_first", [False, True])
async def test_page_token_does_not_leak_other_accounts_record_count(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch, oldest_first: bool
) -> None:
    for bound in ("MAX_PAGE_CANDIDATES", "MAX_PAGE_COMPARED"):
        monkeypatch.setattr(history_reads, bound, 2, raising=False)
    position = slice(1, 9)  # within a page token
    pages = [
        await world.client.history.page(
            world.market.accounts["stranger"],
            wanted=HistoryFilter(counterparty=other),
            oldest_first=oldest_first,
            signer=world.market.stranger,
        )
        for other in (NOBODY, world.alice)
    ]
    assert pages[0].records == pages[1].records == ()
    assert pages[0].page_token[position] == pages[1].page_token[position] != b""


# --- what a record shows --------------------------------------------------------------------------


async def test_history_records_match_get_envelope(world: GrownNode) -> None:
    """Compares each record with GetEnvelope's response, for both sides of a payment."""
    for record in await world.listed():
        if record.envelope_sequence is None or record.signer != world.market.alice.public_key:
            continue
        info = await world.client.get_envelope(record.sequence, signer=world.market.alice)
        assert info.receipt is not None
        result = info.receipt[record.sequence - record.envelope_sequence]
        assert (info.receipt.sequence, info.receipt.envelope_id) == (
            record.envelope_sequence,
            record.envelope_id,
        )
        assert (result.code, result.timestamp_ns) == (record.code, record.timestamp_ns)
        assert record.data in info.envelope
        own = [effect for effect in info.effects if effect.cause is not Cause.EXPIRY]
        assert tuple(own) == record.effects
    payee = [record async for record in world.client.history(world.bob, signer=world.market.bob)]
    assert sequences(payee)[::-1] == world.market.histories["bob"]
    shared = {record.sequence: record for record in payee}
    for record in await world.listed(wanted=HistoryFilter(counterparty=world.bob)):
        assert shared[record.sequence] == record


async def test_unrelated_record_shows_only_its_expiry_effect(world: GrownNode) -> None:
    (record,) = [each for each in await world.listed() if each.hold_expired]
    assert record.sequence == world.expiry
    (effect,) = record.effects
    assert (effect.cause, effect.debit_account, effect.amount) == (Cause.EXPIRY, world.alice, 5)
    assert (record.envelope_id, record.signer, record.data, record.kind) == (None, None, b"", None)


# --- filters --------------------------------------------------------------------------------------


async def test_history_filters_select_matching_records(world: GrownNode) -> None:
    everything = await world.listed()

    async def check(wanted: HistoryFilter, *expected: HistoryRecord) -> None:
        assert await world.listed(wanted=wanted) == list(expected)
        oldest = await world.listed(wanted=wanted, oldest_first=True)
        assert oldest[::-1] == list(expected)

    for kind in (Kind.TRANSFER, Kind.CAPTURE, Kind.RESERVE, Kind.ACCOUNT, Kind.VOUCHER):
        await check(HistoryFilter((kind,)), *(each for each in everything if each.kind == kind))
    refused = [record for record in everything if not record.ok]
    assert sequences(refused)[::-1] == world.refused
    await check(HistoryFilter(outcome=Outcome.REFUSED), *refused)
    await check(HistoryFilter(outcome=Outcome.EXECUTED), *(each for each in everything if each.ok))
    await check(HistoryFilter(code=Code.INSUFFICIENT_FUNDS), *refused)
    await check(HistoryFilter(code=Code.FUNDS_HELD))
    await check(HistoryFilter((Kind.RESERVE, Kind.CAPTURE), outcome=Outcome.REFUSED))
    both = HistoryFilter((Kind.TRANSFER, Kind.CAPTURE), counterparty=world.bob)
    await check(
        both,
        *(each for each in everything if each.ok and each.kind in (Kind.TRANSFER, Kind.CAPTURE)),
    )
    await check(HistoryFilter(counterparty=world.market.accounts["stranger"]))
    shared = await world.listed(wanted=HistoryFilter(counterparty=world.bob))
    assert world.expiry in sequences(shared)


async def test_time_filter_is_exact_between_any_two_records(world: GrownNode) -> None:
    everything = await world.listed(oldest_first=True)
    chance = random.Random(3)
    times = [record.timestamp_ns for record in everything]
    for _ in range(40):
        since_ns, until_ns = sorted(
            chance.choice(times) + chance.choice((-1, 0, 1)) for _ in range(2)
        )
        found = await world.listed(
            wanted=HistoryFilter(since_ns=since_ns, until_ns=until_ns), oldest_first=True
        )
        assert found == [each for each in everything if since_ns <= each.timestamp_ns < until_ns]
    assert await world.listed(wanted=HistoryFilter(since_ns=2**64 - 1)) == []
    assert await world.listed(wanted=HistoryFilter(until_ns=1)) == []


# --- access control and rejections ----------------------------------------------------------------


async def test_unauthorized_history_looks_like_missing_account(world: GrownNode) -> None:
    question = pb.ListRecordsRequest(account=world.alice)
    nobody = pb.ListRecordsRequest(account=NOBODY)
    for signer in (world.market.bob, world.market.stranger):
        foreign = await world.call("ListRecords", question, signer.key)
        assert foreign == await world.call("ListRecords", nobody, signer.key)
        assert not pb.ListRecordsResponse.FromString(foreign).records
    with pytest.raises(errors.AccessDenied, match="cannot read accounts"):
        await world.client.history.page(world.alice)  # signed by the operator
    with pytest.raises(errors.AccessDenied, match="not registered"):
        await world.client.history.page(world.alice, signer=SigningKey(b"\xee" * 32))
    with pytest.raises(aio.AioRpcError, match="no read token"):
        await world.call("ListRecords", question)


async def test_auditors_read_every_history(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    auditor = world.market.stranger
    reader = Reader(auditor.principal, Scope.AUDIT)
    monkeypatch.setattr(world.node.authenticator, "reader", lambda _: reader)
    for name, account in world.market.accounts.items():
        found = [record async for record in world.client.history(account, signer=auditor)]
        assert sequences(found)[::-1] == world.market.histories[name]


async def test_page_tokens_of_other_lists_are_refused(world: GrownNode) -> None:
    signer = world.market.alice
    wanted = HistoryFilter((Kind.TRANSFER,))
    page = await world.client.history.page(world.alice, page_size=5, signer=signer, wanted=wanted)
    good = pb.ListRecordsRequest(
        account=world.alice, filter=wanted.message(), page_token=page.page_token, page_size=5
    )
    assert pb.ListRecordsResponse.FromString(
        await world.call("ListRecords", good, signer.key)
    ).records
    token = page.page_token
    tokens = [token[:-1], token + b"\0", b"\x02" + token[1:], token[:-1] + b"\0", b"x"]
    tokens.append(bytes(len(token)))
    for bad in tokens:
        request = pb.ListRecordsRequest()
        request.CopyFrom(good)
        request.page_token = bad
        code, details = await world.refusal("ListRecords", request, signer.key)
        assert code is INVALID
        assert "page token" in details
    others = [
        pb.ListRecordsRequest(account=world.alice, page_token=token),
        pb.ListRecordsRequest(account=world.bob, filter=wanted.message(), page_token=token),
        pb.ListRecordsRequest(
            account=world.alice, filter=wanted.message(), page_token=token, oldest_first=True
        ),
    ]
    for request in others:
        assert (await world.refusal("ListRecords", request, signer.key))[0] is INVALID


@pytest.mark.parametrize("position", [0, 1, 2**63, 2**64 - 1])
@pytest.mark.parametrize("oldest_first", [False, True])
async def test_forged_page_token_returns_only_own_history(
    world: GrownNode, position: int, oldest_first: bool
) -> None:
    """A page token is no secret: any position returns only the caller's own history."""
    listing = history_reads.HistoryQuery(world.alice, not oldest_first)
    request = pb.ListRecordsRequest(
        account=world.alice,
        oldest_first=oldest_first,
        page_size=1_000,
        page_token=listing.token(position),
    )
    answer = pb.ListRecordsResponse.FromString(
        await world.call("ListRecords", request, world.market.alice.key)
    )
    expected = [
        sequence
        for sequence in world.market.histories["alice"]
        if (sequence >= position if oldest_first else sequence < position)
    ]
    assert len(answer.records) == 240 * len(expected)


@pytest.mark.parametrize(
    "bad",
    [
        pb.ListRecordsRequest(account=b"short"),
        pb.ListRecordsRequest(account=NOBODY, page_size=1_001),
        pb.ListRecordsRequest(account=NOBODY, filter=pb.HistoryFilter(counterparty=b"x")),
        pb.ListRecordsRequest(account=NOBODY, filter=pb.HistoryFilter(kinds=[65_536])),
        pb.ListRecordsRequest(account=NOBODY, filter=pb.HistoryFilter(kinds=range(65))),
        pb.ListRecordsRequest(account=NOBODY, filter=pb.HistoryFilter(code=65_536)),
        pb.ListRecordsRequest(
            account=NOBODY,
            filter=pb.HistoryFilter(outcome=9),  # type: ignore[arg-type]
        ),
        pb.ListRecordsRequest(
            account=NOBODY,
            filter=pb.HistoryFilter(outcome=pb.HistoryFilter.EXECUTED, code=1),
        ),
    ],
)
async def test_invalid_history_request_is_rejected(
    world: GrownNode, bad: pb.ListRecordsRequest
) -> None:
    assert (await world.refusal("ListRecords", bad, world.market.alice.key))[0] is INVALID


# --- CONTs ----------------------------------------------------------------------------------------


async def test_continuation_records_are_returned_on_request(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This applies to the account's own records. Only its signer sees a rejected record."""
    before = await world.listed()
    alice, bob, signer = world.alice, world.bob, world.market.alice
    card, model, meters = CardId(b"\x01" * 16), NameId(b"\x02" * 16), range(3, 12)
    usage = ServedUsage(lines=tuple((NameId(bytes([each]) * 16), each) for each in meters))
    made: list[Record] = [
        Meter(alice, bob, 5, card, model, usage),
        Reserve(alice, bob, 5, TimestampNs(2**63), terms=CardTerms(card, model)),
    ]
    draft = world.client.draft(signer)
    draft.add(made[0])
    draft.add(Transfer(alice, bob, 10**9))
    draft.add(made[1])
    receipt = await world.client.submit(draft.seal())
    refused = [each.sequence for _, each in receipt.refusals]
    for sequence in refused:
        world.market.note(sequence, "alice")
    world.refused.extend(refused)

    with_conts = await world.listed(with_conts=True)
    without = await world.listed()
    assert [replace(each, conts=b"") for each in with_conts] == without
    assert without[3:] == before
    reserve, transfer, meter = with_conts[:3]
    assert [meter.record, reserve.record] == made
    assert (len(meter.conts), len(transfer.conts), len(reserve.conts)) == (4 * 128, 0, 3 * 128)
    assert not any(each.conts for each in with_conts[3:])
    # the expiry at another's record
    assert len([each for each in with_conts if not each.data]) == 1
    of_bob = world.client.history(bob, with_conts=True, signer=world.market.bob)
    assert not any(each.conts for each in [each async for each in of_bob])

    # CONTs count towards the page size.
    monkeypatch.setattr(history_reads, "MAX_PAGE_BYTES", 241)
    pages = [
        await world.client.history.page(alice, with_conts=flag, signer=signer)
        for flag in (True, False)
    ]
    assert [len(page.records) for page in pages] == [1, 2]
    assert await world.listed(with_conts=True) == with_conts
    # Either page token can be continued with or without CONTs.
    follow = await world.client.history.page(
        alice, page_token=pages[1].page_token, with_conts=True, signer=signer
    )
    assert follow.records == (meter,)

    watch = world.client.history.watch(
        alice, from_sequence=refused[0], with_conts=True, signer=signer
    )
    async with asyncio.timeout(30):
        assert [await anext(watch) for _ in range(3)] == [meter, transfer, reserve]
    await watch.aclose()


# --- watching -------------------------------------------------------------------------------------


async def test_watch_starts_at_given_sequence_and_streams_new_records(world: GrownNode) -> None:
    expected = world.market.histories["alice"]
    watch = world.client.history.watch(
        world.alice, from_sequence=expected[-30], signer=world.market.alice
    )
    async with asyncio.timeout(30):
        found = [await anext(watch) for _ in range(30)]
        assert sequences(found) == expected[-30:]
        await pay_oneself(world.client, world.market)
        await pay(world.client, world.market, 3)
        found = [await anext(watch) for _ in range(3)]
    assert sequences(found) == world.market.histories["alice"][-3:]
    await watch.aclose()


async def test_watch_on_unauthorized_account_stays_empty(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_dispatcher, "WATCH_PROGRESS_S", 0.0)
    request = ListChangesRequest(accounts=world.alice, from_sequence=1).SerializeToString()
    expiry = TimestampNs(time.time_ns() + 30_000_000_000)
    key = world.market.stranger.key
    token = sign(key, world.client.ledger_id, WATCH_CHANGES.path, request, expiry).encode()
    credentials = grpc.ssl_channel_credentials(world.layout.ca_pem)
    async with aio.secure_channel(world.layout.endpoints[0], credentials) as channel:
        ask: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(WATCH_CHANGES.path)
        call = ask(request, timeout=30, metadata=((METADATA_KEY, token),))
        for _ in range(3):
            answer = ListChangesResponse.FromString(await call.read())  # type: ignore[arg-type]
            assert (answer.records, answer.effects) == (b"", b"")
            assert answer.next_sequence >= world.expiry
        call.cancel()


async def test_watch_ends_when_key_is_revoked(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_dispatcher, "WATCH_PROGRESS_S", 0.2)
    key, signer = SigningKey(b"\xcc" * 32), world.market.alice
    await world.client.keys.add(key, Scope.METER, signer=signer)
    watch = world.client.history.watch(world.alice, from_sequence=1, signer=key)
    assert (await anext(watch)).sequence == world.market.histories["alice"][0]
    await world.client.keys.revoke(key.public_key, signer=signer)
    async with asyncio.timeout(30):
        with pytest.raises(errors.AccessDenied, match="is revoked"):
            async for _ in watch:
                pass


async def test_number_of_open_watches_is_capped(
    world: GrownNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.node.connections.capacities[Pool.WATCHES], "size", 0)
    request = ListChangesRequest(accounts=world.alice)
    watch = world.client._connection.reader.stream(WATCH_CHANGES, request, world.market.alice.key)
    with pytest.raises(errors.ConnectionFailed, match="too many open watches"):
        await anext(watch)


# --- the command ----------------------------------------------------------------------------------


async def test_the_command_prints_a_history(world: GrownNode) -> None:
    signer_file = world.layout.directory / "alice.key"
    write_key_file(signer_file, new_key_file(b"\x01" * 32, "alice", world.market.alice.principal))
    options = ("--profile", world.layout.directory, "--key", signer_file)

    async def ran(*arguments: str) -> str:
        command = ("history", world.alice.hex(), *options, *arguments)
        return await asyncio.to_thread(output_of, *command)  # the nodes run in this thread

    expected = world.market.histories["alice"]
    printed = json.loads(await ran("--json", "-n", "12"))["records"]
    assert [record["sequence"] for record in printed] == expected[::-1][:12]
    refused = json.loads(
        await ran("--json", "--kind", "transfer", "--outcome", "refused", "--oldest")
    )["records"]
    assert [record["sequence"] for record in refused] == world.refused[:2] + world.refused[3:4]
    (metered,) = json.loads(await ran("--json", "--kind", "meter"))["records"]
    assert metered["fields"]["usage"]["lines"][0] == ["03" * 16, 3]
    assert metered["fields"]["model"] == "02" * 16
    assert {record["code"] for record in refused} == {"INSUFFICIENT_FUNDS"}
    assert refused[0]["fields"]["amount"] == 10**6
    captured = await ran("--kind", "capture")
    assert str(world.captured) in captured
    assert captured.rstrip().endswith("1 record.")


# --- ids ------------------------------------------------------------------------------------------


async def test_history_shows_created_object_id_to_both_parties(world: GrownNode) -> None:
    alice, bob, client = world.alice, world.bob, world.client
    draft = client.draft(world.market.alice)
    draft.add(Transfer(alice, bob, 1))
    expiry = TimestampNs(time.time_ns() + 600_000_000_000)
    hold = draft.add_creating(Reserve(alice, bob, 5, expiry))
    draft.add(Reserve(alice, bob, 10**12, expiry))
    receipt = await client.submit(draft.seal())
    for index in range(2):
        world.market.note(receipt.sequence + index, "alice", "bob")
    world.market.note(receipt.sequence + 2, "alice")
    world.refused.append(receipt.sequence + 2)
    for account, owner in ((alice, world.market.alice), (bob, world.market.bob)):
        page = await client.history.page(account, page_size=3, signer=owner)
        told = {each.sequence - receipt.sequence: each.made for each in page.records}
        assert {index: made for index, made in told.items() if made} == {1: hold}
