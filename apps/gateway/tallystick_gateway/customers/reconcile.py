"""Carries out plans: reads the ledger, stores the new rows, sends the steps, and confirms the rows.

Rows are stored before anything is sent, and stay pending until they are confirmed. So whatever is
interrupted is found and finished (`repair.py`). If the ledger refuses, the rows are put back.

Only `custody.py` also ends a team's SPEND keys and limits: those of a lost database or of a thief.
No row describes them, so no plan can.
"""

from asyncio import to_thread
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, TypeVar

from tallystick import (
    AlreadyExists,
    AsyncClient,
    CapExceeded,
    Cursor,
    PublicKey,
    Receipt,
    Record,
    RecordRefused,
    Signer,
    TallystickError,
    UnitId,
    UnitRow,
    UnknownKey,
)
from tallystick.environment import MACHINE
from tallystick.errors import OutcomeUnknown
from tallystick_gateway import limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers import budgets, key_records, lost_changes
from tallystick_gateway.customers.lease import lease
from tallystick_gateway.customers.ledger_reads import read_ledger, read_restores
from tallystick_gateway.customers.plan import (
    TEAM,
    LedgerRows,
    Means,
    Plan,
    Problem,
    ProblemKind,
    Request,
    Restores,
    Step,
    periods,
    plan,
)
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.store import customers, key_changes, key_rows, members, restore_checks
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.members import Member
from tallystick_gateway.store.wanted import LATEST, Wanted

_REPAIR: Final = Request()
# A plan may end the last key with which a later plan could read the team's keys.
_LOST_KEYS: Final = {ProblemKind.PAYER_LOST, ProblemKind.TEAM_KEY_LOST, ProblemKind.TAKEOVER_LOST}
_Row = TypeVar("_Row", Customer, Member)


@dataclass(frozen=True, slots=True)
class Outcome:
    """A plan that the ledger has confirmed, for `Reconciler.commit`.

    Attributes:
        plan: It, with the confirmed rows.
        stored: The members' rows as the database has them.
        restores: Those that it was made for.
        receipt: That of the last step, if there was any.
        refusal: Why the ledger refused the OWNER key's part of a repair, if it did.
    """

    plan: Plan
    stored: Sequence[Member]
    restores: Restores
    receipt: Receipt | None
    refusal: str = ""


@dataclass(slots=True)
class Reconciler:
    """Makes the ledger agree with one team's rows. Get it from `open_reconciler`.

    Attributes:
        amounts: The format of `unit`; None to read it from the ledger if it is needed.
        team: Its row as the database has it.
        owner: Its OWNER key, if that is at hand. It is never stored here.
        restored_at: When the database was last restored.
        is_stored: False for a new team, which the caller stores just before `commit`.
    """

    client: AsyncClient
    database: Database
    amounts: AmountFormat | None
    unit: UnitId
    team: Customer
    owner: Signer | None
    restored_at: int
    is_stored: bool = True

    async def run(self, scope: Sequence[Member], request: Request = _REPAIR) -> Outcome:
        outcome = await self.apply(scope, request)
        await to_thread(self.commit, outcome)
        return outcome

    async def apply(self, scope: Sequence[Member], request: Request = _REPAIR) -> Outcome:
        """Changes the ledger for the team and these members, which were read under the lease.

        Raises:
            Rejected, RecordRefused: The request is refused, and has changed nothing.
            OutcomeUnknown: It stays pending, and will be finished.
        """
        outcome = await self._apply(scope, request)
        if outcome.plan.is_final:  # as it is for every new team
            return outcome
        await to_thread(self.commit, outcome)
        return await self._apply(outcome.plan.members, Request(joining=request.joining))

    def commit(self, outcome: Outcome) -> None:
        """Stores the confirmed rows and the problems, within any running change. It blocks."""
        done, database = outcome.plan, self.database
        is_unchanged = done.members == [*outcome.stored] and _has_same_keys(done.team, self.team)
        if is_unchanged and not (done.problems or outcome.refusal):
            return
        with database.change(is_bulk=True) as change:
            self._save(change, outcome.stored, done.team, done.members)
            if self.amounts:
                lost_changes.record(database, self.amounts, done, outcome.restores, outcome.refusal)

    async def forget(self, removed: Sequence[Member], ledger: LedgerRows, owner: Signer) -> None:
        """Ends the keys and limits of removed members, and with them the count of their spending.

        Unlike a plan, this changes the rows last, because they no longer name the keys afterwards.
        """
        records: list[Record] = []
        for member in removed:
            records += map(key_records.end_limit, ledger.limits.get(member.first_key, {}).values())
            for key in filter(ledger.is_active, (member.spend_key, member.anchor_key)):
                public = PublicKey(bytes.fromhex(key))
                records.append(key_records.revoke_key(public, owner.principal))
        await budgets.send(self.client, owner, records)

        def save() -> None:
            with self.database.change(is_bulk=True) as change:
                members.save_plan(change, removed, [each.with_spend_key(None) for each in removed])

        await to_thread(save)

    def _end(self, new: Plan, restores: Restores) -> None:
        """Revokes API keys before their members' rows follow the ledger, and so forget why."""
        with self.database.change(is_bulk=True) as change:
            self._report_early(new, {ProblemKind.REVOKED}, restores)
            for member in new.ended:
                keys = key_rows.select(self.database, member_id=member, revoked_at=0)
                key_changes.revoke_all(change, [each.key for each in keys])

    async def _apply(self, scope: Sequence[Member], request: Request) -> Outcome:
        means, refusal = Means(MACHINE.random_bytes(32), self.owner), ""
        before = self.team
        while True:
            new, restores = await self._plan(scope, request, means)
            if new.ended:
                await to_thread(self._end, new, restores)
            stored, receipt = scope, None
            if new.steps and self.is_stored:
                team, stored = _pending(before, scope, new)
                new = await to_thread(self._store_pending, scope, team, stored, new, restores)
            try:
                for step in new.steps:
                    receipt = await self._send(step) or receipt
            except OutcomeUnknown:
                raise
            except TallystickError as error:
                if self.is_stored:
                    await to_thread(self._store, stored, before, scope)
                means = self._after_refusal(error, step, request, means)
                refusal = error.details if step.subject == TEAM and TEAM in means.refused else ""
            else:
                confirmed = await self._confirmed(new, restores, receipt)
                return Outcome(confirmed, stored, restores, receipt, refusal)

    async def _plan(
        self, scope: Sequence[Member], request: Request, means: Means
    ) -> tuple[Plan, Restores]:
        team = self.team
        restores = await read_restores(self.client, _wanted_of(team, scope), self.restored_at)
        ledger = await read_ledger(self.client, team, scope, self.owner, self.unit)
        team_limits = ledger.limits.get(team.team_key) if ledger.is_active(team.team_key) else None
        team = await self._converted(team, team_limits, restores)
        rows = [await self._converted(x, ledger.limits.get(x.first_key), restores) for x in scope]
        new = await to_thread(self._make_plan, team, rows, ledger, restores, means, request)
        for problem in new.problems:
            if problem.kind is ProblemKind.BLOCKED:
                (member,) = (each for each in new.members if each.id == problem.subject)
                name = await to_thread(lost_changes.name_of, self.database, team, member.id)
                raise _blocked_error(name or member.identity, member, ledger)
            _require_possible(problem, request)
        if new.problems or new.repeated or means.refused:
            await self._read_amounts()
        return new, restores

    async def _converted(
        self, row: _Row, in_force: budgets.Limits | None, restores: Restores
    ) -> _Row:
        if not (wanted := row.wanted).logged:
            return row
        read = partial(budgets.read_budget, await self._read_amounts())
        return row.with_wanted(periods.with_logged(wanted, read, in_force or {}, restores))

    async def _read_amounts(self) -> AmountFormat:
        if self.amounts is None:
            (row,) = filter(None, await self.client.rows.get(UnitRow, [self.unit]))
            self.amounts = AmountFormat(self.client, row.symbol, row.exponent)
        return self.amounts

    def _make_plan(
        self,
        team: Customer,
        rows: Sequence[Member],
        ledger: LedgerRows,
        restores: Restores,
        means: Means,
        request: Request,
    ) -> Plan:
        if team.is_managed:
            return plan(team, rows, ledger, restores, means, request)
        is_asked = request.limit or request.needs_team_key
        if self.owner and is_asked and not ledger.is_active(team.team_key):
            status = {key: row.status for key, row in ledger.keys.items()}
            key = budgets.team_key(self.owner, team.id, self.client.principal, status)
            means = replace(means, team_key=key)
        if any(not x.identity and (x.is_retiring or x.wanted.is_retired) for x in rows):
            others = members.select(self.database, principal=team.principal, identity="")
            spare = limits.MAX_UNNAMED_ANCHORS - sum(bool(each.anchor_key) for each in others)
            means = replace(means, spare_anchors=spare)
        return plan(team, rows, ledger, restores, means, request)

    async def _send(self, step: Step) -> Receipt | None:
        try:
            return await budgets.send(self.client, step.signer, step.records)
        except CapExceeded:
            if step.if_full is None:
                raise
        return await budgets.send(self.client, step.signer, step.if_full)

    def _after_refusal(
        self, error: TallystickError, step: Step, request: Request, means: Means
    ) -> Means:
        """Returns the means for a plan that avoids a refusal, or raises it."""
        if not isinstance(error, RecordRefused | UnknownKey):
            raise error
        if step.subject == TEAM and isinstance(error, AlreadyExists) and means.reuses_keys:
            return replace(means, reuses_keys=False)
        if step.subject != TEAM or request == _REPAIR:
            return replace(means, refused={*means.refused, step.subject})
        if isinstance(error, CapExceeded):
            raise Rejected(
                "The ledger allows %(name)s no more keys or limits. Split it into several.",
                name=self.team.name,
            ) from None
        raise error

    async def _confirmed(self, new: Plan, restores: Restores, receipt: Receipt | None) -> Plan:
        """Returns a plan whose rows have a position after all that was read and sent."""
        cursor = Cursor.at(LATEST, restores.epoch)
        if receipt:
            cursor = Cursor.at(receipt.sequence + receipt.record_count, restores.epoch)
        elif any(each.needs_cursor for each in _wanted_of(new.team, new.members)):
            end = await self.client.history.cursor(signer=self.owner)
            if end.epoch == restores.epoch:
                cursor = Cursor.at(end.next_sequence, end.epoch)
        return replace(
            new,
            team=new.team.with_wanted(new.team.wanted.confirmed(cursor)),
            members=[each.with_wanted(each.wanted.confirmed(cursor)) for each in new.members],
        )

    def _store_pending(
        self,
        old: Sequence[Member],
        team: Customer,
        rows: Sequence[Member],
        new: Plan,
        restores: Restores,
    ) -> Plan:
        """Stores a plan's rows with the problems that no later plan would find in them, in case
        the process dies. Returns the plan without those problems.
        """
        with self.database.change(is_bulk=True) as change:
            self._save(change, old, team, rows)
            self._report_early(new, lost_changes.FOUND_ONCE | _LOST_KEYS, restores)
        left = [each for each in new.problems if each.kind not in lost_changes.FOUND_ONCE]
        return replace(new, problems=left)

    def _report_early(self, new: Plan, kinds: set[ProblemKind], restores: Restores) -> None:
        """Lists a plan's problems of these kinds, within the running change."""
        if self.amounts:
            only = Plan(new.team, problems=[each for each in new.problems if each.kind in kinds])
            lost_changes.record(self.database, self.amounts, only, restores, "")

    def _store(self, old: Sequence[Member], team: Customer, new: Sequence[Member]) -> None:
        with self.database.change(is_bulk=True) as change:
            self._save(change, old, team, new)

    def _save(
        self, change: WriteTransaction, old: Sequence[Member], team: Customer, new: Sequence[Member]
    ) -> None:
        members.save_plan(change, old, new)
        if not _has_same_keys(team, self.team):
            stored = customers.find(self.database, team.account) or self.team
            wanted = team.wanted.with_later_export(self.team.wanted, stored.wanted)
            values = {"team_key": team.team_key, "wanted_json": wanted.encode()}
            customers.save(self.database, change, team, "", **values)
        self.team = team


@asynccontextmanager
async def open_reconciler(
    client: AsyncClient,
    database: Database,
    amounts: AmountFormat | None,
    unit: UnitId,
    team: Customer,
    owner: Signer | None = None,
) -> AsyncIterator[Reconciler]:
    """Waits for a customer's lease, and reads its row again."""

    def read() -> tuple[Customer | None, int]:
        return customers.find(database, team.account), restore_checks.restored_at(database)

    async with lease(database, team.account):
        stored, restored_at = await to_thread(read)
        yield Reconciler(
            client, database, amounts, unit, stored or team, owner, restored_at, bool(stored)
        )


def _pending(team: Customer, old: Sequence[Member], new: Plan) -> tuple[Customer, list[Member]]:
    """Returns a plan's rows, and marks as pending those that it has changed."""
    marked = [
        each if each == before else each.with_wanted(replace(each.wanted, is_pending=True))
        for before, each in zip(old, new.members, strict=True)
    ]
    if _has_same_keys(team, new.team):
        return team, marked
    return new.team.with_wanted(replace(new.team.wanted, is_pending=True)), marked


def _wanted_of(team: Customer, rows: Sequence[Member]) -> Iterator[Wanted]:
    yield team.wanted
    yield from (each.wanted for each in rows)


def _has_same_keys(team: Customer, other: Customer) -> bool:
    return (team.team_key, team.wanted_json) == (other.team_key, other.wanted_json)


def _blocked_error(name: str, member: Member, ledger: LedgerRows) -> Rejected:
    """Names an active anchor too, since the next key would be registered under it."""
    keys = filter(ledger.is_active, (member.spend_key, member.anchor_key))
    return Rejected(
        "The SPEND key of %(name)s cannot pay, because a key above it is revoked. Its owner must "
        "run %(commands)s, and add it again with its budget. It then starts with nothing spent, "
        "and without the limits of the keys above.",
        name=name,
        commands=", ".join(f"`tallystick key revoke {key}`" for key in keys),
    )


def _require_possible(problem: Problem, request: Request) -> None:
    if problem.kind is ProblemKind.NO_KEY:
        raise Rejected("The ledger no longer has this member's key. Remove it, and add it again.")
    if problem.kind is ProblemKind.STOPPED and problem.subject in request.joining:
        raise Rejected(
            "The ledger has lost this member's budget, and the gateway does not know it. Give it a "
            "budget, or none for no limit.",
            "monthly",
        )
