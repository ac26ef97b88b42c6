"""Checks everything that the SDK says about a payment against the log.

Programs pay in each public way and believe the SDK, while connections break, calls time out,
leaders fail and the ledger is restored. Each payment has an amount of its own, by which it is found
in the log. A restore starts a new *history*, and the log of each history is kept.

| the SDK says | the logs must show |
|---|---|
| paid, at this sequence number | that record, in a history during the call |
| not paid, NEVER, or nothing was sent | no such record, then or later |
| `retryable` | at most one record, although the program repeats the call |
| the key is not used | no record that was acknowledged before, in the same history |
| this is your shared hold | a hold with that ID and the caller's amount |
| NOT_YET | a decision in the end |
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count, cycle
from random import Random
from unittest.mock import patch

from tests.simulator.network import CLIENT, Weather
from tests.simulator.payers import FUNDS, VALID_S, Pay, Payers
from tests.simulator.scenes.restores import _all_logs, _make_all
from tests.simulator.simulation import RECOVERY_S, Simulation

import tallystick as ts
from tallystick.building import transfer_batches
from tallystick.transport.send_window import SendWindow
from tallystick_admin.backup.audit.replay import NodeBlocks
from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, RECORD_BYTES
from tallystick_ledger.records import decode
from tallystick_ledger.spec.apply import apply_block
from tallystick_ledger.spec.state import State

_AMOUNTS = ("amount", "maximum", "deposit", "additional", "cumulative")
_TOTALS = (ts.Kind.CAPTURE, ts.Kind.VOUCHER)  # a repeat succeeds, and pays nothing
_NOTHING_HAPPENED = (ts.ConnectionFailed, ts.Refused, ts.RecordRefused, ts.InvalidArgument)
_ROWS = 12


class Claims:
    """What the SDK has said, and the blocks of each history that has ended."""

    def __init__(self, simulation: Simulation, payers: Payers) -> None:
        self._simulation, self._payers = simulation, payers
        self.histories: list[list[bytes]] = []
        self.names: dict[int, str] = {}  # how each amount is paid
        self.hold_ids: dict[int, bytes] = {}  # of the shared holds, by amount
        self._paid: list[tuple[int, int | None, range]] = []
        self._not_paid: list[tuple[int, slice, str]] = []

    @property
    def now(self) -> int:
        """The number of the current history."""
        return len(self.histories)

    def paid(self, amount: int, sequence: int | None, since: int) -> None:
        self._simulation.seen["claims: paid"] += 1
        self._paid.append((amount, sequence, range(since, self.now + 1)))

    def not_paid(self, amount: int, why: object, *, until_restore: bool = False) -> None:
        self._simulation.seen["claims: not paid"] += 1
        histories = slice(self.now, self.now + 1 if until_restore else None)
        self._not_paid.append((amount, histories, repr(why)))

    def check(self) -> None:
        fail, logs = self._simulation.checks.fail, [*map(self._executed, self.histories)]
        for amount, histories, why in self._not_paid:
            if any(log[amount] for log in logs[histories]):
                fail(f"{self.names[amount]} of {amount} was paid, but the SDK said {why}")
        for amount, sequence, during in self._paid:
            places = [place for history in during for place in logs[history][amount]]
            if not (places if sequence is None else sequence in places):
                fail(f"{self.names[amount]} of {amount} is not in the log at {sequence}")

    def _executed(self, blocks: list[bytes]) -> dict[int, list[int]]:
        """Replays a log on the specification, and returns the sequence numbers of each amount."""
        state, postings = State.from_genesis(self._simulation.ledger.genesis), Postings()
        places = defaultdict(list)
        for data in blocks:
            applied = apply_block(state, data, postings.of(data))
            postings.add(data, applied.results, applied.effects, applied.effect_counts)
            for envelope, each in zip(Block.parse(data).envelopes, applied.envelopes, strict=True):
                for head in () if each.outcome.code else envelope.heads():
                    record = decode(head.data)
                    amount = self._amount_of(record)
                    if amount in self.names and not each.outcome.results[head.index].code:
                        places[amount].append(each.first_sequence + head.index)
                        if len(places[amount]) > 1 and record.KIND not in _TOTALS:
                            what = f"{self.names[amount]} of {amount} was paid twice"
                            self._simulation.checks.fail(what)
        for amount, hold in self.hold_ids.items():
            if places[amount] and getattr(state.holds.get(hold), "maximum", 0) != amount:
                self._simulation.checks.fail(f"the shared hold of {amount} has another ID")
        return places

    def _amount_of(self, record) -> int:
        if record.KIND is ts.Kind.CLAW_BACK:
            return self._payers.clawed_back.get(record.grant, 0)
        return next((getattr(record, x) for x in _AMOUNTS if hasattr(record, x)), 0)


class Programs:
    """Programs that pay, and pass on to `Claims` whatever the SDK says."""

    def __init__(self, simulation: Simulation, payers: Payers, claims: Claims) -> None:
        self._simulation, self._payers, self._claims = simulation, payers, claims
        self._client = payers.client
        self._random = Random(f"{simulation.seed} programs")
        self._counter = count(1_000)

    def shuffled(self) -> list[Callable]:
        programs = [
            *(partial(self.pay, *each) for each in self._payers.unkeyed.items()),
            *(partial(self.pay_with_key, *each) for each in self._payers.keyed.items()),
            *[self.batch, self.batch, self.payout, self.submit_many] * 2,
            partial(self.batch, with_keys=True),
            self.resubmit,
            self.resolve_by_id,
            *[self.charge_in_block] * 2,
        ]
        return self._random.sample(programs, len(programs))

    def _amount(self, name: str, *, may_fail: bool = True) -> int:
        is_too_high = may_fail and name != "issue" and self._random.random() < 0.1
        amount = next(self._counter) + 10 * FUNDS * (is_too_high and "redeem" not in name)
        self._claims.names[amount] = name
        return amount

    def _deadline(self) -> dict[str, float | None]:
        return {"deadline_s": self._random.choice((0.01, 0.05, 0.5, 3.0, None))}

    async def pay(self, name: str, pay: Pay) -> None:
        """Repeats a call without a key while the error is `retryable`."""
        amount, since, was_unknown = self._amount(name), self._claims.now, False
        for attempts_left in (2, 1, 0):
            try:
                outcome = await pay(amount, **self._deadline())
            except ts.TallystickError as error:
                outcome = error
            if not (attempts_left and getattr(outcome, "retryable", False)):
                break
            was_unknown |= isinstance(outcome, ts.OutcomeUnknown)
        if isinstance(outcome, ts.Receipt) or not was_unknown:  # an error is about its own call
            await self._believe(outcome, [amount], since)

    async def pay_with_key(self, name: str, pay: Pay) -> None:
        """Pays with a key, looks it up, and then uses it for another payment."""
        amount, other = (self._amount(name, may_fail=False) for _ in range(2))
        options, since = {"idempotency_key": f"key {amount}", "replay": True}, self._claims.now
        try:
            receipt = await self._retry(lambda: pay(amount, **options, **self._deadline()))
            self._claims.paid(amount, receipt.sequence, since)
            if name in ("transfer", "exchange"):
                found = await self._retry(lambda: self._client.payments.find(f"key {amount}"))
                if found or since == self._claims.now:
                    self._claims.paid(amount, found.sequence, since)
            receipt = await self._retry(lambda: pay(other, **options, **self._deadline()))
            self._claims.paid(other, receipt.sequence, since)  # if a restore has freed the key
        except ts.ReferenceConflict as error:
            self._claims.paid(amount, error.original_sequence, since)
            if since == self._claims.now:
                self._claims.not_paid(other, error, until_restore=True)
        except ts.ReferenceUsed as error:
            if since == self._claims.now:
                self._simulation.checks.fail(
                    f"{name} cannot tell a repeat from a conflict: {error}"
                )

    async def batch(self, *, with_keys: bool = False) -> None:
        amounts, since = [self._amount("transfer_many") for _ in range(_ROWS)], self._claims.now
        atomic = self._random.random() < 0.15
        amounts = amounts[:2] if atomic else amounts
        invalid = [-1] if self._random.random() < 0.1 else []
        options = self._deadline() | {"atomic": atomic}
        options["idempotency_keys"] = amounts + invalid if with_keys else None
        try:
            result = await self._payers.transfer_many(amounts + invalid, **options)
        except ts.TallystickError as error:
            if error.retryable and not with_keys:
                for amount in amounts:
                    self._claims.not_paid(amount, "retryable")
            await self._believe(error, amounts, since)
        else:
            self._believe_rows(result.rows, amounts, since)

    async def payout(self) -> None:
        """Runs a batch with keys again, until every row is paid."""
        amounts = [self._amount("payout", may_fail=False) for _ in range(_ROWS)]
        run = partial(self._payers.transfer_many, amounts, idempotency_keys=amounts, adaptive=True)
        since, statuses = self._claims.now, {ts.RowStatus.KEY_USED}
        while ts.RowStatus.KEY_USED in statuses:
            result = await self._retry(lambda: run(**self._deadline()))
            statuses = {row.status for row in result.rows}
        self._believe_rows(result.rows, amounts, since)

    async def submit_many(self) -> None:
        amounts, since = [self._amount("submit_many") for _ in range(3)], self._claims.now
        envelopes = [*map(self._payers.seal, amounts), *[b"invalid"] * self._random.randrange(2)]
        given = self._random.choice((list, iter))(envelopes)
        try:
            outcomes = await self._client.submit_many(given, **self._deadline())
        except ts.TallystickError as error:
            await self._believe(error, amounts, since)
        else:
            await self._believe_each(outcomes, amounts, since)

    async def stream(self) -> None:
        """Sends messages whose envelopes expire at different times."""
        since, sent = self._claims.now, []
        async with self._client.stream() as stream:
            for _ in range(3):
                amounts = [self._amount("stream") for _ in range(2)]
                lifetimes_s = self._random.sample((0.001, 1.0, VALID_S), 2)
                message = b"".join(
                    self._payers.seal(amount, valid_for_s=valid_for_s).envelope
                    for amount, valid_for_s in zip(amounts, lifetimes_s, strict=True)
                )
                sent.append((amounts, await stream.send(message)))
                await asyncio.sleep(0.02)
        for amounts, future in sent:
            if error := future.exception():
                assert not getattr(error, "envelope_id", b""), "one envelope stands for a message"
                await self._believe(error, amounts, since)
            else:
                await self._believe_each(future.result(), amounts, since)

    async def resubmit(self) -> None:
        """Stores an envelope's bytes, is cancelled, and resolves them with a new client."""
        amount, since = self._amount("stored envelope"), self._claims.now
        envelope = self._payers.seal(amount).envelope
        with suppress(TimeoutError, ts.TallystickError):
            await asyncio.wait_for(self._client.submit(envelope), self._random.choice((0.001, 1)))
        client = self._simulation.client(self._payers.payer)
        await self._resolve(client, ts.Stored.from_bytes(envelope), [amount], since)

    async def resolve_by_id(self) -> None:
        """Keeps only an envelope's ID. NEVER can then take longer than the run lasts."""
        amount, since = self._amount("envelope ID"), self._claims.now
        stored = self._payers.seal(amount)
        with suppress(ts.TallystickError):
            await self._client.submit(stored, **self._deadline())
        for _ in range(5):
            info = await self._retry(partial(self._client.resolve, stored.envelope_id))
            if info.presence is not ts.Presence.NOT_YET:
                await self._believe(info.receipt or info.refusal or info.presence, [amount], since)
                return
            await asyncio.sleep(3.0)

    async def charge_in_block(self) -> None:
        """Repeating a hold's `with` block is safe only if it has captured nothing."""
        amount, since = self._amount("with block", may_fail=False), self._claims.now
        try:
            await self._payers.charge_in_block(amount, **self._deadline())
        except ts.TallystickError as error:
            if error.retryable:
                self._claims.not_paid(amount, "retryable")
        else:
            self._claims.paid(amount, None, since)

    async def shared_captures(self) -> None:
        """Makes captures that share an envelope, with different deadlines. Some are rejected."""
        capture = self._payers.capture_shared
        await asyncio.gather(*(self.pay("shared capture", capture) for _ in range(5)))

    async def shared_holds(self) -> None:
        """Places holds that share an envelope, with different deadlines. Some are rejected."""

        async def place(amount: int, **options) -> ts.Receipt:
            noted = []
            hold = await self._payers.reserve_shared(amount, note_id=noted.append, **options)
            assert hold.id == noted[-1]
            self._claims.hold_ids[amount] = hold.id
            return hold.receipt

        await asyncio.gather(*(self.pay("shared hold", place) for _ in range(5)))

    async def _retry(self, call):
        while True:
            try:
                return await call()
            except ts.TallystickError as error:
                if not (error.retryable or isinstance(error, ts.TooLate)):
                    raise
            await asyncio.sleep(1.0)

    async def _believe_each(self, outcomes, amounts: Sequence[int], since: int) -> None:
        for outcome, amount in zip(outcomes, amounts, strict=True):
            await self._believe(outcome, [amount], since)

    async def _believe(self, outcome, amounts: Sequence[int], since: int) -> None:
        if isinstance(outcome, ts.BatchInterrupted):
            assert not isinstance(outcome, _NOTHING_HAPPENED)
            self._believe_rows(outcome.rows, amounts, since)
        if isinstance(outcome, ts.OutcomeUnknown):
            await self._resolve(self._client, outcome, amounts, since)
            return
        for index, amount in enumerate(amounts):
            if isinstance(outcome, ts.Receipt) and outcome.ok:
                self._claims.paid(amount, outcome.sequence + index, since)
            else:
                self._claims.not_paid(amount, outcome)

    async def _resolve(self, client, sent, amounts: Sequence[int], since: int) -> None:
        resolve = partial(self._retry, partial(client.resolve, sent))
        while (info := await resolve()).presence is ts.Presence.NOT_YET:
            self._simulation.seen["resolve: NOT_YET"] += 1
            await asyncio.sleep(3.0)
        self._simulation.seen[f"resolve: {info.presence.name}"] += 1
        if info.rows or info.presence is ts.Presence.PARTIAL:
            assert all(row.status is not ts.RowStatus.UNKNOWN for row in info.rows)
            self._believe_rows(info.rows, amounts, since)
        if info.presence is ts.Presence.NEVER or info.envelope:
            await self._believe(info.receipt or info.refusal or info.presence, amounts, since)
        elif info.presence is ts.Presence.FOUND:
            for amount in amounts:
                self._claims.paid(amount, None, since)

    def _believe_rows(self, rows, amounts: Sequence[int], since: int) -> None:
        for row, amount in zip(rows, amounts, strict=True):
            if row.status is ts.RowStatus.PAID:
                self._claims.paid(amount, row.sequence, since)
            elif row.status is ts.RowStatus.NOT_PAID:
                self._claims.not_paid(amount, row.error)


class Outages:
    """Each method starts a failure, which lasts until the next repair."""

    def __init__(self, simulation: Simulation, claims: Claims) -> None:
        self._simulation, self._claims = simulation, claims
        self._backup: list[bytes] = []

    def shuffled(self) -> list[Callable]:
        outages = [self.lose_requests, self.lose_responses, self.lose_some, self.pause, self.kill]
        outages += [self.crash_leader, self.isolate_leader, self.restore]
        return self._simulation.chance.sample(outages, len(outages))

    async def back_up(self) -> list[bytes]:
        await self._simulation.until(self._simulation._agree, "all nodes in one state")
        node = self._simulation.members[0].running
        self._backup = list(NodeBlocks(node.store, node.reads.applied_index))
        return self._backup

    async def lose_requests(self) -> None:
        for raft_id in self._simulation.nodes:
            self._simulation.network.cut(CLIENT, raft_id)

    async def lose_responses(self) -> None:
        for raft_id in self._simulation.nodes:
            self._simulation.network.cut(raft_id, CLIENT)

    async def lose_some(self) -> None:
        self._simulation.network.weather = Weather(0.03, lost=0.15, doubled=0.05)

    async def pause(self) -> None:
        (await self._simulation.leader()).pause()

    async def kill(self) -> None:
        for node in self._simulation.nodes.values():
            node.kill()

    async def crash_leader(self) -> None:
        (await self._simulation.leader()).crash()

    async def isolate_leader(self) -> None:
        leader = await self._simulation.leader()
        self._simulation.network.isolate(leader.raft_id, list(self._simulation.nodes))

    async def restore(self) -> None:
        await self.kill()
        self._claims.histories.append(await _all_logs(self._simulation))
        _make_all(self._simulation, self._backup)


async def check_claims(simulation: Simulation) -> None:
    """Starts some programs just before and during each outage, and then checks their claims."""
    payers = await Payers.open(simulation)
    claims, chance = Claims(simulation, payers), simulation.chance
    programs = Programs(simulation, payers, claims)
    transfer = partial(programs.pay, "transfer", payers.unkeyed["transfer"])
    turns = cycle(programs.shuffled())
    outages, tasks = Outages(simulation, claims), []
    round_trip_s = 0.01 + 2 * simulation.network.round_trip_s
    with (  # so that a small batch takes several envelopes and round trips
        patch.object(transfer_batches, "MAX_RECORDS", 2),
        patch.object(SendWindow, "share_bytes", ENVELOPE_PREFIX_BYTES + RECORD_BYTES),
        patch.object(ts.limits, "BATCH_ENVELOPES_AT_ONCE", 2),
    ):
        for outage in outages.shuffled():
            await simulation.leader()
            await outages.back_up()
            for _ in range(7):
                tasks.append(simulation.start(next(turns)()))
                await simulation.sleep(chance.uniform(0, round_trip_s / 2))
            tasks += [simulation.start(each()) for each in (programs.stream, transfer, transfer)]
            tasks += map(simulation.start, (programs.shared_captures(), programs.shared_holds()))
            await simulation.sleep(round_trip_s / 4)
            await outage()
            tasks += map(simulation.start, (programs.shared_captures(), programs.shared_holds()))
            tasks += [simulation.start(each()) for each in (next(turns), next(turns), transfer)]
            await simulation.sleep(chance.choice((0.3, 3.0, VALID_S + 1, VALID_S + 12)))
            simulation.repair()
            await simulation.sleep(3.0)
        await simulation.until(lambda: all(x.done() for x in tasks), "outcomes", 3 * RECOVERY_S)
    await asyncio.gather(*tasks)
    await simulation.sleep(VALID_S)
    claims.histories.append(await outages.back_up())
    claims.check()
