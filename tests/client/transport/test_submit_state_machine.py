"""Hypothesis tests of exactly-once submission under elections, crashes and lost responses.

The rules here drive `sim_cluster.py`. Payments are sent singly, in batches and on a stream. The
same bytes are resent at any time, as another process might do, and different bytes are sent under
the same id. After each step, for every finished call:

* an envelope was executed at most once, and the payee's balance matches the executed ones;
* a receipt matches the ledger's entry for exactly these bytes;
* an envelope rejected for its time or id is never executed, before or after;
* one that was otherwise rejected or never sent is not executed unless it was also sent again;
* a result of `resolve` stays true.

A run ends with all nodes healthy. By then every call has finished and every outcome is known.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, ClassVar

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule
from tests import stateful
from tests.client import sim_cluster
from tests.client.fake_ledger import Committed
from tests.client.fake_node import OPERATOR, make_genesis
from tests.client.sim_cluster import SimCluster, SimNode, SimPool
from tests.simulator.virtual_loop import VirtualLoop

from tallystick import AsyncClient, OutcomeUnknown, Receipt, Refused, Signer, errors
from tallystick.building.envelopes import Stored
from tallystick.environment import Environment
from tallystick.reading.envelope_lookup import EnvelopeInfo, Presence
from tallystick.reading.second_node_confirmation import Confirmer
from tallystick.transport import submit_retry_loop, submitter
from tallystick.transport.bulk_submit_stream import SubmitStream
from tallystick.transport.submit_outcomes import AttemptResult, PendingEnvelope, Verdict
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, PrincipalId
from tallystick_ledger.records import Transfer
from tallystick_ledger.signing.keys import SigningKey

pytestmark = pytest.mark.extended

NODE = st.integers(0, 2)
PAST = st.integers(0, 99)  # one of the payments made so far
NS_PER_S = 1_000_000_000
MAX_LIFETIME_NS = 600 * NS_PER_S
FINAL = (errors.TooLate, errors.IdConflict)


@dataclass(slots=True, eq=False)
class Call:
    """One submission of an envelope."""

    stored: Stored
    began_s: float
    work: "asyncio.Future[Any]"
    position: int = 0  # index among the outcomes of a stream message
    ended_s: float = float("inf")

    def outcome(self) -> Receipt | Exception | None:
        """The outcome that the caller received, or None if it is pending."""
        if not self.work.done():
            return None
        error = self.work.exception()
        if error is not None:
            assert isinstance(error, errors.TallystickError), error
            return error
        told = self.work.result()
        return told if isinstance(told, Receipt) else list(told)[self.position]


@dataclass(slots=True, eq=False)
class Payment:
    """An envelope, and every outcome ever reported for it."""

    stored: Stored
    amount: int
    calls: list[Call] = field(default_factory=list)
    looks: "list[asyncio.Future[EnvelopeInfo]]" = field(default_factory=list)

    @property
    def is_alone(self) -> bool:
        """Whether it was sent only once."""
        return len(self.calls) == 1


class SubmitMachine(RuleBasedStateMachine):
    """A client, three nodes, one payer and one payee."""

    client_type: ClassVar[type[AsyncClient]] = AsyncClient
    totals: ClassVar[Counter[str]] = Counter()

    @initialize(ahead_ms=st.sampled_from([0, 300]))
    def start(self, ahead_ms: int) -> None:
        self.loop = VirtualLoop()
        genesis = make_genesis(max_lifetime_ns=MAX_LIFETIME_NS)
        self.cluster = SimCluster(genesis, self.loop, ahead_ms * 1_000_000)
        numbers = iter(range(1, 1 << 62))

        def random_bytes(count: int) -> bytes:
            return next(numbers).to_bytes(count, "little")

        self.around = Environment(lambda: self.cluster.now_ns, random_bytes, lambda: 0.0)
        self.payments: list[Payment] = []
        self.seen: Counter[str] = Counter()
        self.stream: SubmitStream | None = None
        self.loop.finish(self._populate())
        self.executed: dict[bytes, int] = {}
        self.looked_at = len(self.cluster.ledger.log)
        self.cluster.commits_at_once = False
        self.closing = self.loop.create_future()
        self.streaming = self.loop.create_task(self._keep_stream())
        self.happen()

    async def _populate(self) -> None:
        operator = self.make_client(AsyncClient, OPERATOR)
        keys = SigningKey(b"\x31" * 32), SigningKey(b"\x32" * 32)
        payer, payee = [Signer(key, (await operator.principals.register(key)).id) for key in keys]
        unit = (await operator.units.create("TOKEN", 3, payer.principal)).id
        self.client = self.make_client(self.client_type, payer)
        self.accounts = [
            AccountId((await self.client.accounts.open(unit, signer=signer)).id)
            for signer in (payer, payee)
        ]
        await self.client.units.issue(unit, self.accounts[0], 1_000_000)

    def make_client(
        self, client_type: type[AsyncClient], signer: Signer | SigningKey
    ) -> AsyncClient:
        pool = SimPool(self.cluster)
        client = client_type(
            pool.addresses,
            self.cluster.genesis,
            tls=None,
            signer=signer,
            attempt_timeout_s=2.0,
            surroundings=self.around,
        )
        connection = client._connection
        connection.pool = connection.reader._pool = connection.submitter._pool = pool
        connection._confirmer._pool = pool
        return client

    async def _keep_stream(self) -> None:
        async with self.client.stream() as self.stream:
            await self.closing

    def happen(self, seconds: float = 0.0) -> None:
        """Runs everything that is due now or within the given number of seconds."""
        self.loop.pass_time(seconds)
        for payment in self.payments:
            for call in payment.calls:
                if call.work.done():
                    call.ended_s = min(call.ended_s, self.loop.time())

    # -- what clients do ---------------------------------------------------------------------------

    def make_payment(self, amount: int, valid_for_s: float, envelope_id: bytes = b"") -> Payment:
        draft = self.client.draft(valid_for_s=valid_for_s)
        if envelope_id:
            draft.envelope_id = type(draft.envelope_id)(envelope_id)
        draft.add(Transfer(self.accounts[0], self.accounts[1], amount))
        payment = Payment(draft.seal(), amount)
        self.payments.append(payment)
        return payment

    def send(self, payment: Payment, deadline_s: float | None) -> None:
        work = self.loop.create_task(self.client.submit(payment.stored, deadline_s=deadline_s))
        payment.calls.append(Call(payment.stored, self.loop.time(), work))

    @rule(
        amounts=st.lists(st.integers(1, 9), min_size=1, max_size=3),
        valid_for_s=st.sampled_from([1.0, 4.0, 60.0]),
        deadline_s=st.sampled_from([None, 0.5, 3.0]),
    )
    def pay(self, amounts: list[int], valid_for_s: float, deadline_s: float | None) -> None:
        for amount in amounts:
            self.send(self.make_payment(amount, valid_for_s), deadline_s)
        self.happen()

    @rule(past=PAST, deadline_s=st.sampled_from([None, 0.5, 3.0]))
    def send_the_same_again(self, past: int, deadline_s: float | None) -> None:
        """Resends an envelope, like a program that found it in its own database."""
        if self.payments:
            self.send(self.payments[past % len(self.payments)], deadline_s)
            self.happen()

    @rule(past=PAST)
    def send_the_same_again_when_it_is_late(self, past: int) -> None:
        """Resends just after `valid_until`, if that is near."""
        open_ones = [item for item in self.payments if not self.was_executed(item.stored)]
        if open_ones:
            payment = open_ones[past % len(open_ones)]
            left_ns = payment.stored.valid_until_ns - self.cluster.now_ns
            if left_ns < 10 * NS_PER_S:
                self.happen(max(0, left_ns) / NS_PER_S + 0.4)
                self.send(payment, 3.0)
                self.happen()

    @rule(past=PAST, amount=st.integers(1, 9))
    def send_other_bytes_under_the_same_id(self, past: int, amount: int) -> None:
        if self.payments:
            taken = self.payments[past % len(self.payments)].stored.envelope_id
            self.send(self.make_payment(amount, 60.0, taken), 3.0)
            self.happen()

    @rule(amounts=st.lists(st.integers(1, 9), min_size=1, max_size=3))
    def stream_some(self, amounts: list[int]) -> None:
        if self.stream is None or self.streaming.done():
            return
        some = [self.make_payment(amount, 4.0) for amount in amounts]
        message = b"".join(payment.stored.envelope for payment in some)
        work = self.loop.create_task(self._on_stream(self.stream, message))
        for position, payment in enumerate(some):
            call = Call(payment.stored, self.loop.time(), work, position)
            payment.calls.append(call)
        self.happen()

    @staticmethod
    async def _on_stream(stream: SubmitStream, message: bytes) -> Any:
        return await (await stream.send(message))

    @rule(past=PAST)
    def resolve(self, past: int) -> None:
        if self.payments:
            payment = self.payments[past % len(self.payments)]
            work = self.loop.create_task(self.client.resolve(payment.stored, deadline_s=1.0))
            payment.looks.append(work)
            self.happen()

    # -- what nodes do -----------------------------------------------------------------------------

    @rule(seconds=st.sampled_from([0.01, 0.1, 0.6, 1.0, 2.5, 6.0]))
    def pass_time(self, seconds: float) -> None:
        self.happen(seconds)

    @rule(count=st.integers(1, 3))
    def commit(self, count: int) -> None:
        for _ in range(count):
            if self.cluster.leader is not None:
                self.cluster.commit(self.cluster.leader)
        self.happen()

    @rule(node=NODE, adopted=st.integers(0, 2), is_noticed=st.booleans())
    def elect(self, node: int, adopted: int, is_noticed: bool) -> None:
        self.seen["elections"] += 1
        self.cluster.elect(self.cluster.nodes[node], adopted, is_noticed=is_noticed)
        self.happen()

    @rule(node=NODE)
    def notice(self, node: int) -> None:
        """Lets a stale leader learn that it was deposed."""
        former = self.cluster.nodes[node]
        if former is not self.cluster.leader:
            former.give_up()
            self.happen()

    @rule(node=NODE)
    def crash(self, node: int) -> None:
        self.cluster.crash(self.cluster.nodes[node])
        self.happen()

    @rule(node=NODE)
    def restart(self, node: int) -> None:
        self.cluster.nodes[node].is_up = True
        self.happen()

    @rule(node=NODE, answers=st.sampled_from(["", "lost", "hanging"]))
    def treat_answers(self, node: int, answers: str) -> None:
        self.cluster.nodes[node].answers = answers

    @rule(overloaded=st.sampled_from([True, True, False]))
    def be_overloaded(self, overloaded: bool) -> None:
        """Overloads the current leader until it crashes or recovers."""
        if self.cluster.leader is not None:
            self.cluster.leader.overloaded = overloaded

    @rule()
    def tick(self) -> None:
        self.cluster.tick()

    # -- checks ------------------------------------------------------------------------------------

    def entry_of(self, stored: Stored) -> Committed | None:
        """Returns the ledger's entry for these bytes, or for other bytes with the same id."""
        return self.cluster.ledger.by_id.get((stored.principal, stored.envelope_id))

    def was_executed(self, stored: Stored) -> bool:
        return stored.envelope in self.executed

    @invariant()
    def nothing_is_executed_twice(self) -> None:
        log = self.cluster.ledger.log
        for entry in log[self.looked_at :]:
            if entry.outcome.code is Code.OK:
                assert entry.envelope not in self.executed, "an envelope was executed twice"
                self.executed[entry.envelope] = entry.first_sequence
        self.looked_at = len(log)
        paid = sum(item.amount for item in self.payments if self.was_executed(item.stored))
        row = self.cluster.ledger.state.accounts.get(self.accounts[1])
        assert row is not None
        assert row.credits_posted == paid, "the payee has another amount than was paid"

    @invariant()
    def what_callers_were_told_is_true(self) -> None:
        for payment in self.payments:
            for call in payment.calls:
                self.check_call(payment, call)
            for look in payment.looks:
                self.check_look(payment, look)

    def check_call(self, payment: Payment, call: Call) -> None:
        told = call.outcome()
        entry, executed = self.entry_of(payment.stored), self.was_executed(payment.stored)
        if isinstance(told, Receipt):
            assert executed, "a receipt for what was not executed"
            assert entry is not None
            assert (told.sequence, told.ok) == (entry.first_sequence, not any(entry.results))
        elif isinstance(told, FINAL):
            assert not executed, f"refused for ever, and executed: {told.code}"
        elif isinstance(told, Refused | errors.ConnectionFailed):
            assert not executed or not payment.is_alone, f"refused, and executed: {told}"
        elif told is not None:
            assert isinstance(told, OutcomeUnknown), told

    def check_look(self, payment: Payment, look: "asyncio.Future[EnvelopeInfo]") -> None:
        if not look.done() or look.exception() is not None:
            return
        info, entry = look.result(), self.entry_of(payment.stored)
        if info.presence is Presence.FOUND:
            assert entry is not None
            assert info.envelope == entry.envelope
            assert (info.receipt is not None) == self.was_executed(payment.stored)
        elif info.presence is Presence.NEVER:
            assert not self.was_executed(payment.stored), "NEVER, and it was executed"

    # -- the end -----------------------------------------------------------------------------------

    def let_all_end(self) -> None:
        """Heals all nodes and advances time until every outcome is decided."""
        cluster = self.cluster
        for node in cluster.nodes:
            node.is_up, node.overloaded, node.answers = True, False, ""
        if cluster.leader is None:
            cluster.elect(cluster.nodes[0], 1)
        for node in cluster.nodes:
            if node is not cluster.leader:
                node.give_up()
        for _ in range(100):
            while cluster.leader is not None and cluster.leader.in_flight:
                cluster.commit(cluster.leader)
            cluster.commits_at_once = True
            cluster.tick()
            self.happen(1.0)
        self.happen(MAX_LIFETIME_NS / NS_PER_S + 10)
        cluster.tick()

    def check_the_end(self) -> None:
        self.let_all_end()
        self.nothing_is_executed_twice()
        for payment in self.payments:
            assert all(call.work.done() for call in payment.calls), "a call has not ended"
            look = self.loop.create_task(self.client.resolve(payment.stored, deadline_s=5.0))
            payment.looks.append(look)
            self.happen(5.0)
            info = look.result()
            assert info.presence is not Presence.NOT_YET, "still undecided"
            decided = info.presence is Presence.FOUND and info.envelope == payment.stored.envelope
            assert self.was_executed(payment.stored) == (decided and info.receipt is not None)
            for call in payment.calls:
                told = call.outcome()
                self.seen[type(told).__name__] += 1
                self.seen["duplicates"] += isinstance(told, Receipt) and told.duplicate
        self.what_callers_were_told_is_true()

    def teardown(self) -> None:
        try:
            if hasattr(self, "streaming"):
                self.check_the_end()
                self.totals.update(self.seen)
        finally:
            self.stop()

    def stop(self) -> None:
        if not hasattr(self, "loop"):
            return
        pending = asyncio.all_tasks(self.loop)
        for task in pending:
            task.cancel()
        self.loop.pass_time(0)
        self.loop.close()
        for payment in self.payments:
            for work in (*(call.work for call in payment.calls), *payment.looks):
                if not work.cancelled():
                    work.exception()  # retrieve it, so that asyncio does not warn


def test_envelopes_execute_at_most_once_and_outcomes_are_accurate() -> None:
    totals = SubmitMachine.totals
    totals.clear()
    stateful.run_machine(SubmitMachine, examples=300, steps=40)
    # The examples must reach every wanted case.
    assert not {name: totals[name] for name in WANTED if totals[name] < 5}, totals


WANTED = (
    "ConnectionFailed",
    "IdConflict",
    "OutcomeUnknown",
    "Overloaded",
    "Receipt",
    "TooLate",
    "duplicates",
    "elections",
)


# -- faults that the checks must notice ------------------------------------------------------------


class Impatient(AsyncClient):
    """Treats an unknown outcome as a failure, and pays again with a new envelope."""

    async def submit(
        self,
        envelope: Stored | bytes,
        *,
        principal: PrincipalId | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        try:
            return await super().submit(
                envelope, principal=principal, signer=signer, deadline_s=deadline_s
            )
        except OutcomeUnknown as unknown:
            again = self.draft()
            again.add_encoded(unknown.envelope[256:])
            return await super().submit(again.seal(), deadline_s=deadline_s)


class Careless(PendingEnvelope[Any]):
    """Forgets that its bytes are in flight."""

    __slots__ = ()

    @property
    def in_flight(self) -> bool:
        return False

    @in_flight.setter
    def in_flight(self, _: bool) -> None:
        pass


class Hasty(SimNode):
    """Returns TOO_LATE based only on its own clock."""

    def may_be_under_way(self, envelope: bytes) -> bool:
        del envelope
        return False


def require_noticed(match: str, machine: type[SubmitMachine] = SubmitMachine) -> None:
    stateful.require_caught(machine, examples=2000, steps=40, match=match)


def test_checker_detects_paying_again_after_an_unknown_outcome() -> None:
    class ImpatientMachine(SubmitMachine):
        client_type = Impatient

    require_noticed("another amount than was paid|refused, and executed", ImpatientMachine)


def test_checker_detects_untracked_in_flight_envelopes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(submitter, "PendingEnvelope", Careless)
    require_noticed("refused, and executed")


def test_checker_detects_rpc_failure_treated_as_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    def forget(batch: list[PendingEnvelope[Any]], _: errors.TallystickError) -> AttemptResult:
        for waiting in batch:
            waiting.in_flight = False
        return AttemptResult(node_failed=True)

    monkeypatch.setattr(submit_retry_loop, "record_rpc_failure", forget)
    require_noticed("refused, and executed")


def test_checker_detects_trusting_a_single_nodes_rejection(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that trusts its own clock returns TOO_LATE too early. A second node corrects that."""

    async def believe(_: Confirmer, __: Stored, told: Verdict | None, ___: str) -> Verdict | None:
        return told

    monkeypatch.setattr(sim_cluster, "SimNode", Hasty)
    monkeypatch.setattr(Confirmer, "_confirm_verdict", believe)
    require_noticed("refused for ever, and executed")
