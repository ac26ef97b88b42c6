"""The change stream and watches on a whole node."""

import asyncio
import copy
from contextlib import aclosing

import pytest
import pytest_asyncio
from tests.node.history_world import grown_world
from tests.tiers import first_in_ci

from tallystick import AsyncClient, Cursor, HistoryFilter, Kind, Outcome, Scope, SigningKey, errors
from tallystick.transport.nodes import LIST_CHANGES
from tallystick_node.capacities import (
    Pool,
)
from tallystick_node.reading import history_pages
from tallystick_proto.v1.changes_pb2 import ListChangesRequest

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.thorough]
AUDITOR = SigningKey(b"\xad" * 32)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory):
    async with grown_world(tmp_path_factory.mktemp("changes") / "cluster") as grown:
        await grown.client.keys.add(AUDITOR, Scope.AUDIT)
        yield grown


@pytest_asyncio.fixture(loop_scope="module")
async def client(world):
    place = world.layout.endpoints, world.client.ledger_id
    async with AsyncClient(*place, tls=world.layout.ca_pem, signer=world.market.alice) as client:
        yield client


async def pages_of(client, accounts, cursor=None):
    return [x async for x in client.history.changes(accounts, cursor, follow=False, signer=AUDITOR)]


def changes_of(pages):
    return [change for page in pages for change in page.changes]


async def open_accounts(world, client, count):
    unit = (await client.accounts.get(world.alice)).unit
    await client.units.issue(unit, world.alice, 10 * count)
    return [x.id for x in await asyncio.gather(*(client.accounts.open(unit) for _ in range(count)))]


@pytest.mark.parametrize(
    ("bound", "value"), first_in_ci([("MAX_PAGE_BYTES", 5_000), ("MAX_MERGED_SEARCH", 50)])
)
async def test_postings_add_up_wherever_pages_end(world, client, monkeypatch, bound, value):
    accounts = [world.alice, world.bob]
    whole = changes_of(await pages_of(client, [*accounts, world.alice]))
    keys = [(x.posting.sequence, x.account, x.posting.part) for x in whole]
    assert keys == sorted({*keys})
    for row in await client.accounts.get_many(accounts, signer=AUDITOR):
        posted = sum(x.posting.posted_change for x in whole if x.account == row.account)
        assert posted == row.credits_posted - row.debits_posted
    monkeypatch.setattr(history_pages, bound, value)
    first, *rest = await pages_of(client, accounts)
    assert changes_of([first, *rest]) == whole
    assert changes_of(await pages_of(client, accounts, str(first.cursor))) == changes_of(rest)


async def test_since_applies_filters_and_reaches_the_end(world, client):
    refused = HistoryFilter((Kind.TRANSFER, Kind.RESERVE), Outcome.REFUSED)
    for wanted in (None, refused, HistoryFilter(counterparty=world.bob, since_ns=1)):
        records, page = [], None
        while page is None or page.has_more:
            cursor = page and page.cursor
            page = await client.history.since(world.alice, cursor, wanted=wanted, page_size=30)
            records += page.records
        assert records == await world.listed(wanted=wanted, oldest_first=True)
        assert page.cursor == await client.history.cursor()
    assert copy.deepcopy(page.cursor).next_sequence == world.node.reads.next_sequence


async def test_bad_input_raises(world, client):
    end = await client.history.cursor()
    for cursor in ("", "7", 7, end[:-1], end[:-8] + "0" * 8, f"{2**64}-0-0-0-0-any"):
        with pytest.raises(errors.InvalidArgument, match="cursor"):
            client.history.changes(world.alice, cursor)
    for count in (0, 4_097):
        with pytest.raises(errors.InvalidArgument, match="number of accounts"):
            client.history.changes(each.to_bytes(16) for each in range(count))
    for account in (world.bob, b"\xab" * 16):
        with pytest.raises(errors.InvalidArgument, match=f"{account.hex()} not found"):
            await anext(client.history.changes([world.alice, account]))
    with pytest.raises(errors.ProtocolError, match="no restore decision"):
        await client.history.since(world.alice, end.moved_to(10**9))
    with pytest.raises(errors.ConnectionFailed, match="before the latest restore"):
        await client.history.since(world.alice, Cursor.at(5, epoch=1))


async def test_the_node_validates_requests_and_hides_other_accounts(world):
    def ask(accounts, **fields):
        request = ListChangesRequest(accounts=accounts, **fields)
        return world.client._connection.call(LIST_CHANGES, request, world.market.alice, None)

    for accounts, size in ((b"", 0), (bytes(17), 0), (world.alice * 2, 0), (world.alice, 1_001)):
        with pytest.raises(errors.ProtocolError, match="invalid"):
            await ask(accounts, page_size=size)
    own, mixed = await ask(world.alice), await ask(world.bob + world.alice)
    assert (mixed.records, mixed.unreadable) == (own.records, world.bob)


@pytest.mark.parametrize("slots", [0, 512])
async def test_a_watch_starts_at_its_call_and_ends_with_its_client(
    world, client, monkeypatch, slots
):
    monkeypatch.setattr(world.node.connections.capacities[Pool.WATCHES], "size", slots)
    await client.payments.transfer(world.alice, world.bob, 1)
    watch = client.history.watch(world.alice)
    for _ in range(2):
        receipt = await client.payments.transfer(world.alice, world.bob, 1)
        assert (await anext(watch)).sequence == receipt.sequence
    await client.close()
    with pytest.raises(errors.ConnectionFailed, match="was closed"):
        await anext(watch)


@pytest.mark.extended
@pytest.mark.parametrize("client", ["current"], indirect=True)
async def test_one_client_follows_a_thousand_accounts(world, client):
    accounts = await open_accounts(world, client, 1_000)
    stream = client.history.changes(accounts, await client.history.cursor())
    watches = [client.history.watch(each) for each in accounts]
    async with aclosing(stream):
        for amount in (1, 2, 3):
            records = asyncio.gather(*map(anext, watches))
            rows = [world.alice] * 1_000, accounts, [amount] * 1_000
            assert all(each.ok for each in await client.payments.transfer_many(*rows))
            expected, changes = [(each, amount) for each in accounts], []
            while len(changes) < len(accounts):
                changes += (await anext(stream)).changes
            assert [(x.account, x.posting.amount) for x in changes] == expected
            assert [(x.record.credit_account, x.record.amount) for x in await records] == expected
    await asyncio.gather(*(each.aclose() for each in watches))
