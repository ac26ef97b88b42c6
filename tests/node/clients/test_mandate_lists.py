"""Lists of the mandates that one account pays, on a real node."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tests.node.access_tools import world_in

from tallystick_gateway.calls.mandates import received_mandates
from tallystick_ledger.state_rows import MandateRow
from tallystick_node.clients.access import ReaderView
from tallystick_proto.v1 import ledger_pb2 as pb


@pytest.fixture
async def world(tmp_path):
    async with world_in(tmp_path) as made:
        yield made


@pytest.mark.parametrize("scanned", [4_096, 2])
async def test_an_accounts_mandates_are_listed_only_to_their_parties(world, monkeypatch, scanned):
    monkeypatch.setattr("tallystick_node.clients.access.MAX_READ_ROWS", scanned)
    monkeypatch.setattr("tallystick.limits.MAX_PAGE_RECORDS", 1)
    client, payer, alice, bob = world.client, world.stranger, world.alice, world.bob
    (row,) = await client.accounts.get_many([payer.account], signer=payer.owner)
    account = (await client.accounts.open(row.unit, signer=payer.owner)).id

    async def give(source, payee):
        terms = {"expires_in_s": 100, "signer": payer.owner}
        return (await client.mandates.give(source, payee.principal, 9, **terms)).id

    async def listed(key):
        return [row.mandate async for row in client.rows(MandateRow, account=account, signer=key)]

    for payee in alice, alice, alice, bob:
        await give(payer.account, payee)
    to_bob = sorted([await give(account, bob) for _ in range(3)])
    requests = (pb.GetRowsRequest(table=17, of=6, id=x, limit=1) for x in (account, b"x" * 16))
    for request in requests:
        read = await world.read("GetRows", request.SerializeToString(), alice.owner.key)
        response = pb.GetRowsResponse.FromString(read)
        assert (response.rows, response.next) == (b"", b"")
    to_alice = [await give(account, alice)]
    assert (await listed(bob.owner), await listed(alice.owner)) == (to_bob, to_alice)
    assert await listed(payer.owner) == await listed(world.auditor) == sorted(to_bob + to_alice)


async def test_a_gateways_reads_for_a_renewal_do_not_depend_on_other_mandates(world, monkeypatch):
    monkeypatch.setattr("tallystick_node.clients.access.MAX_READ_ROWS", 3)
    monkeypatch.setattr("tallystick.limits.MAX_PAGE_RECORDS", 3)
    client, payee = world.client, SimpleNamespace(signer=world.bob.owner)
    page, reads = ReaderView.page, []

    def counting(view, *arguments):
        found = page(replace(view, kernel=(kernel := Mock(wraps=view.kernel))), *arguments)
        reads.append(kernel.page.call_count)
        return found

    async def give(payer):
        terms = {"expires_in_s": 100, "signer": payer.owner}
        return (await client.mandates.give(payer.account, world.bob.principal, 9, **terms)).id

    monkeypatch.setattr(ReaderView, "page", counting)
    old_and_new = {await give(world.alice) for _ in range(2)}
    for others in 0, 12:
        for _ in range(others):
            await give(world.stranger)
        found = await received_mandates(client, payee, world.alice.account)
        assert {row.mandate for row in found} == old_and_new
    assert reads == [1, 1]  # one request each, for which the node reads one page
