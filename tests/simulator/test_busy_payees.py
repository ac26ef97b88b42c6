"""A payee near its quota refuses new holds, and is paid for every call that it has served."""

import asyncio
from collections import Counter
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import pytest
from tests.simulator import founding, ledger
from tests.simulator.simulation import Simulation

import tallystick as ts
from tallystick import limits
from tallystick.holding import _state
from tallystick.reading.read_requests import Reader
from tallystick_ledger.genesis import Caps, Genesis
from tallystick_ledger.proofs import merkle

pytestmark = pytest.mark.thorough
QUOTA = 320


@pytest.fixture(scope="module")
def founded():
    with (
        patch.object(ledger, "Genesis", partial(Genesis, caps=Caps(live_ids=QUOTA))),
        patch.object(founding, "make_ledger", ledger.make_ledger.__wrapped__),
    ):
        return founding.found.__wrapped__(1)


class Provider:
    """Sells calls to three payers, with a METER key. Each capture adds one minor unit."""

    @classmethod
    async def open(cls, simulation, **options):
        self, unit = cls(), simulation.founded.unit
        *self.payers, owner = signers = [each.signer for each in simulation.customers.parties]
        self.client = client = simulation.client(owner, **options)
        self.meter = ts.Signer(ts.SigningKey(b"m" * 32), owner.principal)
        await client.keys.add(self.meter.key, ts.Scope.METER)
        *self.accounts, self.revenue = [
            (await client.accounts.open(unit, signer=each)).id for each in signers
        ]
        for account in self.accounts:
            await client.units.issue(unit, account, 10**9, signer=signers[0])
        self.seen = Counter()
        return self

    def reserve(self, number=0, client=None, **options):
        options = {"signer": self.payers[number % 3], "payee": self.meter} | options
        holds = (client or self.client).holds
        return holds.reserve(self.accounts[number % 3], self.revenue, 100, **options)

    async def serve(self, number, client=None, captures=1, calls=30):
        for _ in range(calls):
            try:
                async with self.reserve(number, client) as hold:
                    self.seen["owed"] += captures
                    for amount in range(1, captures + 1):
                        await asyncio.sleep(0.05)
                        await hold.capture(amount, final=amount == captures)
            except ts.TallystickError as error:
                self.seen[type(error)] += 1
                return

    async def unpaid(self):
        return self.seen["owed"] - await self.client.accounts.balance(self.revenue)


def run(founded, scene, rtt_ms=0):
    Simulation(1, founded.ledger, founded, rtt_ms=rtt_ms).run(scene)


@pytest.mark.parametrize(
    ("client_count", "captures", "rtt_ms"), [(1, 1, 0), (4, 1, 0), (1, 8, 0), (2, 2, 300)]
)
def test_every_served_call_is_paid_at_the_quota(founded, client_count, captures, rtt_ms):
    async def scene(simulation):
        provider = await Provider.open(simulation)
        clients = [simulation.client(provider.meter) for _ in range(client_count)]
        await asyncio.gather(
            *(provider.serve(x, clients[x % client_count], captures) for x in range(16))
        )
        assert provider.seen.keys() == {"owed", ts.PayeeOverloaded}
        assert provider.seen["owed"] > QUOTA * 2 // 3
        assert await provider.unpaid() == 0

    run(founded, scene, rtt_ms)


@pytest.mark.extended
def test_only_the_payees_new_holds_are_refused_until_its_envelopes_expire(founded):
    async def scene(simulation):
        provider = await Provider.open(simulation)
        client, payers, noted = provider.client, provider.payers, []
        first, second = [await provider.reserve(idempotency_key=x) for x in (1, 2)]
        await asyncio.gather(*(provider.serve(x, calls=QUOTA) for x in range(3)))
        await provider.serve(0)
        began_s = simulation.loop.time()
        with pytest.raises(ts.PayeeOverloaded, match="batch_captures") as caught:
            await provider.reserve(note_id=noted.append)
        assert simulation.loop.time() - began_s < 0.5
        assert caught.value.retryable
        assert not noted
        with pytest.raises(ts.PayeeOverloaded):
            await provider.reserve(payee=None)  # the client's own signer is the payee
        placed = await provider.reserve(client=simulation.client(payers[0]), payee=None)
        with pytest.raises(ts.PayeeOverloaded):
            await client.holds.serve(placed.id, 100, sizing=ts.WorstCase(), ask_payer=None)
        with pytest.raises(ts.PayeeOverloaded):
            await provider.reserve(idempotency_key=3, replay=True)

        assert (await provider.reserve(idempotency_key=1, replay=True)).id == first.id
        await client.holds.serve(second.id, 100, sizing=ts.WorstCase(), ask_payer=None)
        await first.capture(1)
        await client.holds.serve(first.id, 100, sizing=ts.WorstCase(), ask_payer=None)
        await first.extend(1)
        await first.capture(1, final=True)
        await second.release()
        async with client.holds.reserve(
            *provider.accounts[:2], 1, signer=payers[0], payee=payers[1]
        ) as other:
            await other.observe(1)
        await simulation.sleep(simulation.ledger.genesis.max_lifetime_ns / 1e9 + 30)
        assert (await provider.reserve()).is_open

    run(founded, scene)


def test_shared_envelopes_serve_more_calls_than_the_quota(founded):
    async def scene(simulation):
        provider = await Provider.open(simulation, batch_captures=True)
        await asyncio.gather(*map(provider.serve, range(16)))
        assert provider.seen == {"owed": 16 * 30}
        assert await provider.unpaid() == 0

    run(founded, scene)


def test_one_hold_of_many_captures_blocks_no_later_hold(founded):
    async def scene(simulation):
        provider = await Provider.open(simulation, batch_captures=True)
        async with provider.reserve() as hold:
            await asyncio.gather(*(provider.client.holds.capture(hold.id, 1) for _ in range(500)))
        assert all(x.is_open for x in await asyncio.gather(*map(provider.reserve, range(30))))

    run(founded, scene)


def test_a_flood_of_holds_does_not_stop_their_payee(founded):
    async def scene(simulation):
        provider = await Provider.open(simulation)
        client = provider.client
        draft, expiry_ns = client.draft(provider.payers[0]), client.now_ns() + 600 * 10**9
        for _ in range(2 * QUOTA):
            draft.add(ts.Reserve(provider.accounts[0], provider.revenue, 1, expiry_ns))
        assert (await client.submit(draft.seal())).ok
        await provider.serve(1)
        assert provider.seen == {"owed": 30}

    run(founded, scene)


@pytest.fixture
def daily_log_nearly_used_up(monkeypatch):
    async def nearly_used_up(*arguments):
        quotas = await read_quotas(*arguments)
        return replace(quotas, daily_log_bytes=ts.Quota(used=95 << 20, limit=100 << 20))

    read_quotas = _state.read_quotas
    monkeypatch.setattr(_state, "read_quotas", nearly_used_up)


@pytest.mark.usefixtures("daily_log_nearly_used_up")
def test_the_daily_log_quota_refuses_holds_until_it_stays_unreadable(founded):
    async def scene(simulation):
        provider = await Provider.open(simulation)
        with pytest.raises(ts.PayeeOverloaded, match="daily_log_bytes"):
            await provider.reserve()
        with patch.object(_state, "read_quotas", side_effect=ts.ProtocolError("Malformed.")):
            await simulation.sleep(1)
            with pytest.raises(ts.ProtocolError):
                await provider.reserve()
        with patch.object(_state, "read_quotas", side_effect=ts.AccessDenied("Refused.")):
            await simulation.sleep(1)
            with pytest.raises(ts.PayeeOverloaded):
                await provider.reserve()
            await simulation.sleep(limits.QUOTAS_UNREADABLE_S)
            assert (await provider.reserve()).is_open

    run(founded, scene)


@pytest.mark.usefixtures("daily_log_nearly_used_up")
def test_a_client_recognizes_its_own_account_after_a_denied_read(founded):
    async def scene(simulation):
        provider = await Provider.open(simulation)
        with patch.object(
            Reader, "accounts", side_effect=ts.AccessDenied("The token has expired.")
        ):
            assert (await provider.reserve(payee=None)).is_open
        await simulation.sleep(limits.QUOTAS_UNREADABLE_S)
        with pytest.raises(ts.PayeeOverloaded):
            await provider.reserve(payee=None)

    run(founded, scene)


def test_a_proof_shows_no_neighbors_account_or_amount(founded):
    async def scene(simulation):
        provider = await Provider.open(simulation, batch_captures=True)
        own, other = [await provider.reserve(x) for x in range(2)]
        receipt, neighbor = await asyncio.gather(own.capture(11), other.capture(22))
        assert receipt.envelope_id == neighbor.envelope_id
        payer, account = simulation.client(provider.payers[0]), provider.accounts[0]
        proof = await payer.proofs.receipt(account, receipt.sequence)

        assert proof.header.record_count == 2
        assert proof.result_path == (merkle.leaf_hash(bytes(16)),)  # the neighbor's code is OK
        (effect,) = proof.decoded_effects()
        assert (effect.debit_account, effect.amount) == (account, 11)
        # Even a right guess of the account and the amount cannot be checked without the hold's ID.
        guess = replace(effect, record_index=1, debit_account=other.payer_account, amount=22)
        (sibling,) = proof.effects[0].path
        assert sibling != merkle.leaf_hash(guess.encode())
        assert sibling == merkle.leaf_hash(replace(guess, origin=other.id).encode())
        shown = proof.leaf.header + proof.record + proof.effects[0].data
        for secret in (other.id, other.receipt.envelope_id, other.payer_account):
            assert secret not in shown
        assert await payer.proofs.receipt(account, neighbor.sequence) is None
        assert not (await payer.get_envelope(receipt.sequence)).envelope

    run(founded, scene)
