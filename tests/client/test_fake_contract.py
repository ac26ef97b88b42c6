"""The fake cluster admits envelopes and responds to reads as a real node with the same log does."""

import time
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from itertools import product

import grpc
import pytest
from tests.apps.gateway import processes
from tests.client.fake_node import FakeCluster

import tallystick as ts
from tallystick.results import OUTCOME
from tallystick_admin.node_status import DIRECT
from tallystick_proto.v1 import ledger_pb2, ledger_pb2_grpc

pytestmark = [pytest.mark.thorough, pytest.mark.cluster]


def key(number):
    return ts.SigningKey(bytes([number]) * 32)


class Scenario:
    """Ann issues, and nets her debts with Ben and Cy. Ben sells. Dee is an outsider."""

    def __init__(self, client):
        self.client = client

    async def play(self):
        client = self.client
        self.parties = [
            ts.Signer(each, (await client.principals.register(each)).id)
            for each in map(key, range(101, 105))
        ]
        self.ann, self.ben, *_ = self.parties
        self.auditor = ts.Signer(key(105), client.principal)
        self.revoked = ts.Signer(key(106), self.ann.principal)
        await client.keys.add(self.auditor.key, ts.Scope.AUDIT)
        await client.keys.add(self.revoked.key, ts.Scope.SPEND, signer=self.ann)
        await client.keys.revoke(self.revoked.key.public_key, signer=self.ann)
        self.unit = (await client.units.create("EUR", 2, self.ann.principal)).id
        self.accounts = await self.open_accounts(self.unit)
        await self.pay()
        await self.sell()
        await self.net()

    async def open_accounts(self, unit):
        return [(await self.client.accounts.open(unit, signer=x)).id for x in self.parties[:3]]

    async def pay(self):
        client, ann, ben, (anns, bens, cys) = self.client, self.ann, self.ben, self.accounts
        await client.units.issue(self.unit, anns, 1_000, signer=ann)
        self.paid = await client.payments.transfer(anns, bens, 100, signer=ann)
        await client.payments.transfer_many([anns] * 2, [bens, cys], [1, 2], signer=ann)
        await client.payments.refund(self.paid.sequence, 10, signer=ben)
        with pytest.raises(ts.InsufficientFunds):
            await client.payments.transfer(anns, bens, 10**6, signer=ann)
        hold = (await client.holds.reserve(anns, bens, 50, signer=ann)).id
        for _ in range(2):  # the second capture changes nothing
            await client.holds.capture(hold, 20, signer=ben)
        with pytest.raises(ts.RecordRefused):
            await client.holds.capture(hold, 51, signer=ben)
        await client.holds.release(hold, signer=ben)

    async def sell(self):
        register = partial(self.client.names.register, signer=self.ben)
        meter = (await register(ts.NameKind.METER, "input")).id
        self.models = [(await register(ts.NameKind.MODEL, x)).id for x in ("b", "ab", "a", "c")]
        lines = [ts.Price(bytes(16), model, meter, 7) for model in self.models]
        self.cards = [
            (await self.client.cards.publish(self.unit, lines[count:], signer=seller)).id
            for count, seller in enumerate(self.parties)
        ]

    async def net(self):
        client, ann = self.client, self.ann
        created = await client.units.create("DEBT", 2, ann.principal, settlement_unit=self.unit)
        self.deferred, self.debts = created.id, await self.open_accounts(created.id)
        for debts, money, party in zip(self.debts, self.accounts, self.parties, strict=False):
            await client.netting.admit(self.deferred, debts, 500, signer=ann)
            await client.netting.join(debts, money, 500, signer=party)
        for window in (1, 2):
            for payer, amount in enumerate((30, 12, 5)):
                accounts = self.debts[payer], self.debts[(payer + 1) % 3]
                signer = self.parties[payer]
                await client.payments.transfer(*accounts, window * amount, signer=signer)
            if window == 1:
                await client.netting.close_window(self.deferred, signer=ann)

    async def reads(self, client):
        """Returns the result of each read, by a description."""
        filters = (
            ts.HistoryFilter(),
            ts.HistoryFilter((ts.Kind.CAPTURE,), ts.Outcome.EXECUTED),
            ts.HistoryFilter(outcome=ts.Outcome.REFUSED),
            ts.HistoryFilter(code=ts.Code.INSUFFICIENT_FUNDS),
            ts.HistoryFilter(counterparty=self.accounts[2]),
            ts.HistoryFilter(since_ns=self.paid.timestamp_ns),
            ts.HistoryFilter(until_ns=self.paid.timestamp_ns),
        )

        async def history(account, **options):
            try:
                return [each async for each in client.history(account, page_size=4, **options)]
            except ts.LookupFailed as error:
                return error.code

        async def newest(account, signer):
            try:
                return (await client.history.page(account, page_size=2, signer=signer)).records
            except ts.LookupFailed as error:
                return error.code

        async def resumed(account):
            page = partial(client.history.since, account, page_size=2, signer=self.auditor)
            first = await page(None)
            return first.records, (await page(first.cursor)).records

        async def changes(accounts, signer):
            pages = client.history.changes(accounts, follow=False, signer=signer)
            try:
                return [(page.changes, page.cursor) async for page in pages]
            except ts.InvalidArgument as error:
                return error.code

        async def watched(account):
            start = {"from_sequence": self.paid.sequence, "signer": self.auditor}
            async with aclosing(client.history.watch(account, **start)) as watch:
                return [await anext(watch) for _ in range(3)]

        calls = [
            *(partial(changes, x) for x in (self.accounts[:1], self.accounts)),
            partial(client.history.cursor),
            *(partial(history, x, wanted=y) for x, y in product(self.accounts[:2], filters)),
            partial(history, self.accounts[1], oldest_first=True, with_conts=True),
            partial(newest, self.accounts[0]),
            partial(client.cards),
            partial(client.cards, owner=self.ben.principal),
            partial(client.cards, model=self.models[1]),
            partial(client.cards.get, [self.cards[0], self.unit]),
            partial(client.cards.read, self.cards[0]),
            partial(client.cards.read, self.cards[1], model=self.models[2]),
            partial(client.names, ts.NameKind.MODEL),
            partial(client.names, ts.NameKind.MODEL, "a"),
            partial(client.names.get, [self.models[0], self.unit]),
            partial(client.netting.get, self.unit),
            *(partial(client.netting.get, self.deferred, x) for x in (None, *self.debts[:2])),
        ]
        readers = {"ann": self.ann, "ben": self.ben, "dee": self.parties[3], "audit": self.auditor}
        return {
            f"read {number} by {name}": await call(signer=reader)
            for (number, call), (name, reader) in product(enumerate(calls), readers.items())
        } | {
            "a cursor": await resumed(self.accounts[0]),
            "a watch": await watched(self.accounts[1]),
        }

    def messages(self):
        """Returns messages to submit, each with the code of its first envelope."""
        now_ns, codes = time.time_ns(), ts.Code

        def sealed(nonce, signer=self.ann, *, amount=1, ahead_s=0, ledger=self.client.ledger_id):
            fixed = ts.Environment(lambda: now_ns + ahead_s * 10**9, lambda n: bytes([nonce]) * n)
            client = ts.AsyncClient(self.client.endpoints, ledger, tls=None, surroundings=fixed)
            draft = client.draft(signer)
            draft.add(ts.Transfer(*self.accounts[:2], amount))
            return draft.seal().envelope

        def damaged(envelope, offset):
            return envelope[:offset] + bytes([envelope[offset] ^ 1]) + envelope[offset + 1 :]

        stranger = replace(self.ann, key=key(107))
        return [
            (sealed(1), codes.OK),
            (sealed(1), codes.DUPLICATE),
            (sealed(1, amount=2), codes.ID_CONFLICT),
            (sealed(2, amount=10**6), codes.OK),
            (sealed(2, amount=10**6), codes.DUPLICATE),
            (sealed(3) * 2, codes.OK),
            (sealed(4) + b"rest", codes.OK),
            (sealed(5)[:-1], codes.MALFORMED),
            (sealed(5, ledger=b"l" * 32), codes.WRONG_LEDGER),
            (damaged(sealed(5), 200), codes.BAD_SIGNATURE),
            (damaged(sealed(5), 280), codes.BAD_ROOT),
            (sealed(5, stranger) + sealed(6), codes.UNKNOWN_SIGNER),
            (sealed(7, self.revoked), codes.OK),  # its record is rejected
            (sealed(8, ahead_s=3_600), codes.ID_IN_FUTURE),
            (sealed(9, ahead_s=-3_600), codes.TOO_LATE),
        ]


async def copy_log(real, auditor, fake):
    end = (await real.status()).next_sequence
    while (sequence := fake.ledger.state.next_sequence_number) < end:
        found = await real.get_envelope(sequence, signer=auditor)
        fake.clock.now_ns = found.receipt.timestamp_ns
        fake.ledger.commit([found.envelope])


async def submit_all(channel, messages):
    """Returns each message's outcomes without their timestamps, and its records' results."""
    async with channel:
        submit = ledger_pb2_grpc.LedgerStub(channel).Submit
        responses = [await submit(ledger_pb2.SubmitRequest(envelopes=x)) for x in messages]
    return [([x[:-1] for x in OUTCOME.iter_unpack(y.outcomes)], y.results) for y in responses]


@pytest.fixture
def layout(tmp_path):
    with processes.ledger(tmp_path / "ledger", 1) as running:
        yield running


async def test_the_fake_cluster_responds_like_a_node(layout):
    async with (
        ts.AsyncClient.from_profile(layout.directory) as real,
        FakeCluster(1, real.genesis) as cluster,
        ts.AsyncClient(
            cluster.endpoints, real.genesis, tls=None, surroundings=ts.Environment(cluster.clock)
        ) as fake,
    ):
        scenario = Scenario(real)
        await scenario.play()
        await copy_log(real, scenario.auditor, cluster)
        expected, found = await scenario.reads(real), await scenario.reads(fake)
        assert sum(map(bool, expected.values())) > len(expected) / 2

        messages, codes = zip(*scenario.messages(), strict=True)
        cluster.clock.now_ns = time.time_ns()
        tls = grpc.ssl_channel_credentials(layout.ca_pem)
        for results, channel in (
            (expected, grpc.aio.secure_channel(layout.endpoints[0], tls, DIRECT)),
            (found, grpc.aio.insecure_channel(cluster.endpoints[0], DIRECT)),
        ):
            results.update(enumerate(await submit_all(channel, messages)))
        with pytest.raises(ts.IdConflict):
            await real.submit(messages[codes.index(ts.Code.ID_CONFLICT)], deadline_s=20)
    assert [expected[number][0][0][0] for number in range(len(codes))] == [*codes]
    different = [name for name in expected if found[name] != expected[name]]
    assert not different, "\n".join(f"{x}: {found[x]} is not {expected[x]}" for x in different)
