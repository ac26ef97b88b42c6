"""Programs that follow accounts in each public way, and the check of what they received.

Each program keeps a mirror, and undoes only what `LedgerRestored` says was lost. In the end, each
mirror must equal the transfers in the log, which is read without the history index. Every transfer
has its own amount, so a lost one cannot pass for the transfer that reuses its sequence number.
"""

import asyncio
from contextlib import aclosing, suppress
from dataclasses import dataclass, field

from tests.simulator.machine import wall_clock_ns
from tests.simulator.node import address_of
from tests.simulator.restoring import Backup, back_up, restore
from tests.simulator.simulation import Simulation
from tests.simulator.trouble import Trouble

from tallystick import (
    AsyncClient,
    ConnectionFailed,
    Environment,
    HistoryFilter,
    Kind,
    LedgerRestored,
    TallystickError,
    Transfer,
)
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.records import decode

_TRANSFERS = HistoryFilter((Kind.TRANSFER,))
_CATCH_UP_S = 40.0


@dataclass
class Mirror:
    """`rows` have a sequence number, an account and an amount. Transfers below `first_amount` were
    sent before the program began, so it may miss them.
    """

    name: str
    accounts: list[bytes]
    first_amount: int = 0
    rows: list[tuple[int, bytes, int]] = field(default_factory=list)


class Watchers:
    """Pays into accounts of its own, which `Customers` does not check."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._payer, self._owner = simulation.customers.parties[:2]
        self._paying = simulation.client(self._payer.signer)
        self._next_amount = 1
        self._restore_points: set[int] = set()
        self._mirrors: list[Mirror] = []
        self._tasks: list[asyncio.Task] = []
        self.accounts: list[bytes] = []

    async def open_accounts(self, count: int = 3) -> None:
        client, unit = self.client(), self._simulation.founded.unit
        made = await asyncio.gather(*(client.accounts.open(unit) for _ in range(count)))
        self.accounts = sorted(each.id for each in made)

    def client(self, read_deadline_s: float = 600.0, ahead_s: float = 0.0) -> AsyncClient:
        simulation, chance = self._simulation, self._simulation.chance
        nodes = chance.sample(simulation.members, len(simulation.members))
        return AsyncClient(
            [address_of(node.raft_id) for node in nodes],
            simulation.ledger.genesis,
            tls=b"any",
            signer=self._owner.signer,
            attempt_timeout_s=2.0,
            read_deadline_s=read_deadline_s,
            surroundings=Environment(
                lambda: wall_clock_ns(simulation.loop) + int(ahead_s * 1e9),
                chance.randbytes,
                chance.random,
            ),
        )

    async def pay(self, rounds: int = 1) -> None:
        """Pays each account in one envelope, for each round. The outcome does not matter."""
        for _ in range(rounds):
            draft = self._paying.draft()
            for account in self.accounts:
                draft.add(Transfer(self._payer.account, account, self._next_amount))
                self._next_amount += 1
            with suppress(TallystickError):
                await self._paying.submit(draft.seal(), deadline_s=15.0)

    async def restore(self, backup: Backup) -> Backup:
        self._restore_points.add(backup.last_sequence)
        return await restore(self._simulation, backup)

    def start_all(self) -> None:
        """Starts a program of each kind. Those with a cursor often time out, and resume."""
        shared, impatient = self.client(), self.client(read_deadline_s=3.0)
        for account in self.accounts:
            self.watch(shared, account)
        self.watch(shared, self.accounts[0], from_sequence=1, pause_s=0.15)
        self._start(Mirror("changes", self.accounts), self._changes, impatient, True)
        self._start(Mirror("a job's changes", self.accounts[1:]), self._changes, impatient, False)
        self._start(Mirror("since", self.accounts[:1]), self._since, impatient)

    def watch(self, client, account, *, from_sequence=0, late_s=0.0, pause_s=0.0) -> Mirror:
        """Calls `watch` now, and begins to iterate after `late_s`."""
        mirror = Mirror("watch", [account], 0 if from_sequence else self._next_amount)
        records = client.history.watch(account, wanted=_TRANSFERS, from_sequence=from_sequence)
        self._start(mirror, self._watch, client, records, late_s, pause_s)
        return mirror

    def _start(self, mirror, program, *arguments) -> None:
        self._mirrors.append(mirror)
        self._tasks.append(self._simulation.start(program(mirror, *arguments)))

    async def _watch(self, mirror, client, records, late_s, pause_s) -> None:
        (account,) = mirror.accounts
        await asyncio.sleep(late_s)
        while True:
            try:
                async with aclosing(records):
                    async for each in records:
                        mirror.rows.append((each.sequence, account, each.record.amount))
                        await asyncio.sleep(pause_s)
            except LedgerRestored as error:
                self._undo(mirror, error)
                first = error.last_sequence + 1
                records = client.history.watch(account, wanted=_TRANSFERS, from_sequence=first)

    async def _changes(self, mirror, client, follow) -> None:
        cursor = None
        while True:
            try:
                async for page in client.history.changes(mirror.accounts, cursor, follow=follow):
                    for each in page.changes:
                        posting = each.posting
                        mirror.rows.append((posting.sequence, each.account, posting.posted_change))
                    cursor = str(page.cursor)
                await asyncio.sleep(self._simulation.chance.choice((1.0, 20.0)))
            except LedgerRestored as error:
                cursor = self._undo(mirror, error)
            except ConnectionFailed:
                self._simulation.seen["resumed"] += 1

    async def _since(self, mirror, client) -> None:
        (account,), cursor = mirror.accounts, None
        while True:
            try:
                page = await client.history.since(account, cursor, wanted=_TRANSFERS, page_size=5)
                mirror.rows += [(x.sequence, account, x.record.amount) for x in page.records]
                cursor = page.cursor
                await asyncio.sleep(0 if page.has_more else 2.0)
            except LedgerRestored as error:
                cursor = self._undo(mirror, error)
            except ConnectionFailed:
                self._simulation.seen["resumed"] += 1

    def _undo(self, mirror: Mirror, error: LedgerRestored) -> str:
        if error.last_sequence not in self._restore_points:
            self._simulation.checks.fail(f"no restore ended at record {error.last_sequence}")
        self._simulation.seen["undone"] += 1
        mirror.rows = [row for row in mirror.rows if row[0] <= error.last_sequence]
        return error.cursor

    async def check(self, *, stop: bool = True) -> None:
        """Requires that all mirrors soon equal the log."""
        simulation = self._simulation
        await self.pay()
        until_s = simulation.loop.time() + _CATCH_UP_S
        while problem := self._difference(await self._logged()):
            for task in (each for each in self._tasks if each.done()):
                task.result()
            if simulation.loop.time() > until_s:
                simulation.checks.fail(problem)
            await simulation.sleep(2.0)
        if stop:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)

    def _difference(self, logged) -> str:
        for mirror in self._mirrors:
            own = [row for row in logged if row[1] in mirror.accounts]
            while own and own[0][2] < mirror.first_amount and own[:1] != mirror.rows[:1]:
                del own[0]
            if own != mirror.rows:
                skipped, extra = {*own} - {*mirror.rows}, {*mirror.rows} - {*own}
                return (
                    f"{mirror.name} skipped {len(skipped)} of {len(own)} payments, and has "
                    f"{len(mirror.rows)} rows, of which {len(extra)} are not in the log"
                )
        return ""

    async def _logged(self) -> list[tuple[int, bytes, int]]:
        node, rows, sequence = await self._simulation.leader(), [], 1
        while found := node.process.context.run(node.running.reads.find, sequence):
            for head in () if found.code else Envelope.parse(found.envelope).heads():
                if head.kind == Kind.TRANSFER:
                    record = decode(head.data)
                    rows.append((sequence + head.index, record.credit_account, record.amount))
            sequence += found.record_count
        return rows


class WatchedTrouble(Trouble):
    """Periods of random faults with restores between them, while new watches keep starting."""

    async def __call__(self, simulation: Simulation) -> None:
        self._watchers = watchers = Watchers(simulation)
        await watchers.open_accounts()
        watchers.start_all()
        backups = []
        for _ in range(2):
            backups.append(await back_up(simulation))
            await super().__call__(simulation)
            for _ in range(simulation.chance.choice((0, 1, 1, 2))):
                del backups[simulation.chance.randrange(len(backups)) + 1 :]
                simulation.repair()
                decided = await watchers.restore(backups[-1])
                backups[-1] = simulation.chance.choice((decided, backups[-1]))  # or a second copy
            simulation.repair()
            await watchers.pay(simulation.chance.choice((1, 10)))
            await watchers.check(stop=False)
        await watchers.check()

    async def _pay(self) -> None:
        async with asyncio.TaskGroup() as payments:
            while True:
                payments.create_task(self._watchers.pay())
                await self._simulation.sleep(self._simulation.chance.choice((0.02, 0.2, 1.0)))

    async def _look(self) -> None:
        watchers, chance = self._watchers, self._simulation.chance
        client = watchers.client(ahead_s=chance.choice((-3.0, 0.0, 3.0)))
        while True:
            watchers.watch(client, chance.choice(watchers.accounts), late_s=chance.choice((0, 2)))
            await self._simulation.sleep(chance.choice((0.3, 3.0)))

    async def clock(self, node) -> None:
        """Stays within a read token's lifetime."""
        node.machine.ahead_s = self._simulation.chance.choice((0.0, -0.3, 0.3, -4.0, 4.0, 20.0))
