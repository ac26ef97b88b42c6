"""Takes money back from a customer exactly once, and again if a restore of the ledger loses it.

The first three invariants of `service.py` apply, with the customer's OWNER key and history in place
of the float's. A customer's debits complete in the order in which they were recorded.
"""

import asyncio
import logging
import re
from asyncio import to_thread
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from tallystick import (
    AccessDenied,
    AccountId,
    ArchiveUnavailable,
    AsyncClient,
    ConnectionFailed,
    FundsHeld,
    HistoryFilter,
    HistoryRecord,
    InsufficientFunds,
    RecordRefused,
    ReferenceUsed,
    Signer,
    Stored,
    TallystickError,
    Transfer,
)
from tallystick.cross_ledger.history_search import first_confirmed
from tallystick.profile import load_signer
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.problems.errors import CreditPending, DebitPending, NotFound, Rejected
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import audit_log, customers, debits, members
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import CHARGEBACK, RETURN, Debit
from tallystick_gateway.store.payments import Credit
from tallystick_gateway.top_up import refunds, transfers
from tallystick_ledger.ids import NS_PER_S

DEBIT_TIMEOUT_S: Final = 30  # it may have to repeat credits first; the debit then stays pending
# How far back a debit that the database lacks is searched for. Nodes with a short log read their
# archive for this, but a shorter search would repeat a debit after the database was restored.
_RECENT_S: Final = 90 * 86_400
_CLOCK_MARGIN_S: Final = 3_600  # between the clocks of a gateway and the ledger
_LOG: Final = logging.getLogger("tallystick.gateway")


class _Moved(NamedTuple):
    sequence: int
    amount: int


class Debits:
    """A gateway's debits, which need no float. Every method can raise `DatabaseUnavailable`.

    `complete_credits` completes the credits that preceded a debit, or raises `CreditPending`.
    """

    def __init__(
        self,
        client: AsyncClient,
        database: Database,
        settings: Settings,
        complete_credits: Callable[[Debit], Awaitable[None]],
    ) -> None:
        self._client = client
        self._database = database
        self._settings = settings
        self._amounts = AmountFormat(client, settings.unit)
        self._complete_credits = complete_credits

    async def take(
        self, account: str, owner: Signer, kind: str, debit_id: str, amount: int | None
    ) -> Debit:
        """Moves a customer's credit to the float, or else to the gateway's account, once for each
        ID. A chargeback takes as much of the amount as is available. None takes everything.

        Raises:
            Rejected, RecordRefused: This request has moved nothing.
            DebitPending: Repeat the request later. If it was recorded, `retry` completes it too.
            ConnectionFailed: Nothing was recorded.
        """
        if not re.fullmatch(r"[!-~]([ -~]{0,126}[!-~])?", debit_id):
            raise Rejected("An ID has 1 to 128 ASCII characters.", "id")
        load = partial(debits.get, self._database, account, debit_id)
        try:
            await self.complete_all(account, owner)
        except (ConnectionFailed, DebitPending) as error:
            if (known := await to_thread(load)) is None and isinstance(error, DebitPending):
                advice = "This request was not recorded. Repeat it later."
                raise DebitPending(error.message, advice=advice) from error
            if known is None or known.is_pending:
                raise
        while (debit := await to_thread(load)) is None:
            now_ns = self._database.now_ns()
            new = Debit(account, debit_id, kind, 0, 0, now_ns // NS_PER_S, created_at_ns=now_ns)
            try:
                await self._record(new, amount, owner)
            except ArchiveUnavailable as error:
                message = f"{new.name} was not recorded: {transfers.NEEDS_ARCHIVE}."
                raise DebitPending(message, advice="Repeat the request later.") from error
        if debit.kind != kind or amount not in {None, debit.requested}:
            raise _conflict_error()
        return await self._complete(debit, owner)

    async def complete_all(self, account: str, owner: Signer) -> None:
        """Completes or discards a customer's pending debits, or raises `DebitPending`."""
        await self._notice_restore()
        for debit in await to_thread(debits.pending, self._database):
            if debit.account == account:
                with suppress(Rejected, RecordRefused):
                    await self._complete(debit, owner)

    async def pending(self) -> list[Debit]:
        """Returns the pending debits, oldest first, with those that a restore may have lost."""
        if not await to_thread(debits.has_any, self._database):
            return []
        await self._notice_restore()
        return await to_thread(debits.pending, self._database)

    async def retry_pending(self) -> None:
        with suppress(ConnectionFailed):
            waiting = set[str]()
            for debit in await self.pending():
                await self.retry(debit, waiting)

    async def retry(self, debit: Debit, waiting: set[str]) -> None:
        """Completes a debit unless its account is `waiting`, or else adds the account to those."""
        if debit.account in waiting:
            return
        owners = await to_thread(members.owners, self._database, debit.account)
        try:
            with suppress(Rejected, RecordRefused):
                await self._complete(debit, owners[0] if owners else None)
        except DebitPending as error:
            _LOG.warning("%s", error.message)
            waiting.add(debit.account)

    async def unsettled(self) -> list[dict[str, str]]:
        """Describes the debits that are pending or have a shortfall, oldest first."""
        return [
            self.describe(debit)
            | {"account": debit.account, "status": "pending" if debit.is_pending else "short"}
            for debit in await to_thread(debits.unsettled, self._database)
        ]

    async def has_forgotten(self, credit: Credit, owner: Signer, other_than: str) -> bool:
        """Whether a restore of the database has lost a debit that followed a credit, except for
        the debit with the ID `other_than`.
        """
        settings, account = self._settings, credit.account
        made = await to_thread(debits.of_account, self._database, account.hex())
        known = {debits.key_of(other_than), *(each.key for each in made)}
        payee = settings.top_up.account if settings.top_up else settings.account

        def is_forgotten(entry: HistoryRecord) -> bool:
            sent = entry.record
            return (
                entry.sequence > credit.sequence
                and isinstance(sent, Transfer)
                and sent.credit_account.hex() == payee
                and sent.reference not in known
            )

        connection = self._client._connection  # noqa: SLF001 - no public search asks two nodes
        for first_s, last_s in await to_thread(audit_log.lost_periods, self._database):
            wanted = _transfers_between(first_s, last_s)
            if await first_confirmed(connection, account, wanted, is_forgotten, owner):
                return True
        return False

    def describe(self, debit: Debit) -> dict[str, str]:
        """Returns a debit as the admin API and the commands show it."""
        names = "amount", "requested", "shortfall"
        amounts = {name: self._amounts.decimal(getattr(debit, name)) for name in names}
        return {"id": debit.id, "kind": debit.kind, "unit": self._settings.unit, **amounts}

    async def _notice_restore(self) -> None:
        epoch = await to_thread(debits.checked_epoch, self._database)
        if restore := await self._client.history.restore_since(epoch):
            position, since_s = (restore.epoch, restore.last_sequence), self._recent_s()
            await to_thread(debits.reopen, self._database, *position, since_s)

    def _recent_s(self) -> int:
        return self._database.now_s() - _RECENT_S

    async def _record(self, new: Debit, requested: int | None, owner: Signer) -> None:
        """Stores a new debit with its envelope, or as the ledger already has it."""
        # Read first: if a concurrent request with this ID has lowered it, `_find` sees that.
        available = await self._available(new, owner)
        if moved := await self._find(new, owner):
            requested = moved.amount if requested is None else requested
            if requested < moved.amount or (new.kind == RETURN and requested > moved.amount):
                raise _conflict_error()
            new = replace(new, requested=requested, amount=moved.amount, sequence=moved.sequence)
        else:
            new = replace(new, requested=available if requested is None else requested)
            if not (amount := _amount_to_take(new, available)):
                raise self._too_little_error(available)
            new = await self._signed(new, amount, owner)
        await to_thread(debits.swap, self._database, None, new)

    async def _complete(self, wanted: Debit, owner: Signer | None) -> Debit:
        try:
            async with asyncio.timeout(DEBIT_TIMEOUT_S):
                for _ in range(transfers.MAX_ATTEMPTS):
                    debit = await to_thread(debits.get, self._database, wanted.account, wanted.id)
                    if debit is None:  # another process saw the refusal
                        raise _changed_error()
                    if not debit.is_pending:
                        return debit
                    if owner and await self._controls(debit, owner):
                        await self._attempt(debit, owner)
                    else:
                        await self._finish_without_key(debit)
        except (Rejected, RecordRefused, DebitPending):
            raise
        except (TallystickError, TimeoutError) as error:
            raise DebitPending(transfers.pending_message(wanted.name, error)) from error
        raise DebitPending(f"{wanted.name} is pending: the balance keeps changing.")

    async def _attempt(self, debit: Debit, owner: Signer) -> None:
        """Finishes a debit or gives it a new envelope, unless another process changes it."""
        envelope = debit.envelope
        receipt = await transfers.outcome(self._client, envelope, owner) if envelope else None
        refusal = receipt.error() if receipt else None
        if receipt and receipt.ok:
            amount = debit.repeated_amount if debit.may_be_lost else debit.amount
            await self._finish(debit, _Moved(receipt.sequence, amount))
        elif moved := await self._find(debit, owner, is_used=isinstance(refusal, ReferenceUsed)):
            await self._finish(debit, moved)
        elif refusal and not isinstance(refusal, InsufficientFunds | FundsHeld):
            await self._give_up(debit, refusal)
        elif debit.is_legacy and await self._may_be_replaced(debit, owner):
            await self._give_up(debit, _changed_error())
        elif amount := _amount_to_take(debit, available := await self._funds(debit, owner)):
            await to_thread(
                debits.swap, self._database, debit, await self._signed(debit, amount, owner)
            )
        else:
            await self._give_up(debit, self._too_little_error(available))

    async def _may_be_replaced(self, debit: Debit, owner: Signer) -> bool:
        """Whether the seller may have used another ID, because release 0.5.0 repeated nothing."""
        if not debit.may_be_lost:
            return True
        for other in await to_thread(debits.of_account, self._database, debit.account):
            if other.is_legacy and other.time_ns > debit.time_ns and await self._find(other, owner):
                return True
        return False

    async def _funds(self, debit: Debit, owner: Signer) -> int:
        """Returns what is available once the credits that preceded a lost debit are paid."""
        if debit.may_be_lost:
            try:
                await self._complete_credits(debit)
            except CreditPending as error:
                if (available := await self._available(debit, owner)) >= debit.amount:
                    return available
                message = f"{debit.name} is pending: it waits for an earlier credit."
                raise DebitPending(f"{message} {error.message}") from error
        return await self._available(debit, owner)

    async def _available(self, debit: Debit, owner: Signer) -> int:
        row = await self._client.accounts.get(debit.account, signer=owner)
        return max(0, row.available - row.credit_limit) if row else 0

    async def _signed(self, debit: Debit, amount: int, owner: Signer) -> Debit:
        if self._settings.top_up:
            payee = AccountId(bytes.fromhex(self._settings.top_up.account))
        elif own := await self._client.accounts.get(self._settings.account):
            payee = own.account
        else:
            raise NotFound("The gateway's own account was not found on the ledger.")
        draft, payer = self._client.draft(owner), AccountId(bytes.fromhex(debit.account))
        draft.add(Transfer(payer, payee, amount, debit.key, unique=True))
        debit = replace(debit, envelope=draft.seal().envelope)
        if debit.may_be_lost:
            return replace(debit, repeated_amount=amount)
        return replace(debit, amount=amount)

    async def _finish(self, debit: Debit, moved: _Moved) -> None:
        missing = debit.amount - moved.amount if debit.may_be_lost else 0
        done = replace(
            debit,
            sequence=moved.sequence,
            amount=moved.amount,
            shortfall=max(0, debit.shortfall + missing),
            envelope=b"",
            may_be_lost=False,
        )
        is_stored = await to_thread(debits.swap, self._database, debit, done)
        if is_stored and debit.may_be_lost and (debit.envelope or missing):
            message = "%s was lost in a restore of the ledger. Taken again: %s. Shortfall: %s."
            amounts = map(self._amounts.format, (done.amount, done.shortfall))
            _LOG.warning(message, debit.name, *amounts)
        if is_stored and debit.may_be_lost and debit.envelope and done.amount:
            await to_thread(self._report_missing_credit, done)

    def _report_missing_credit(self, debit: Debit) -> None:
        """Lists a repeated debit whose payment the seller has cancelled since the restore."""
        database = self._database
        customer = customers.find(database, debit.account)
        for credit in refunds.lost_before(database, debit):
            amount = self._amounts.format(min(debit.amount, credit.amount))
            problem = (
                f"The debit {debit.id} was repeated, but not the payment "
                f"{credit.payment_id}. If the debit took back a part of that payment, the customer "
                f"is short by {amount}. Credit that amount under a new id."
            )
            name, once = customer.name if customer else debit.account, f"{debit.epoch} {problem}"
            audit_log.notify(
                database, audit_log.LOST_CHANGE, name, once, account=debit.account, problem=problem
            )

    async def _give_up(self, debit: Debit, reason: TallystickError) -> None:
        """Makes all of a lost debit a shortfall. Discards any other debit, and raises."""
        if debit.may_be_lost:
            await self._finish(debit, _Moved(0, 0))
        elif await to_thread(debits.discard, self._database, debit):
            _LOG.warning("%s has failed. %s", debit.name, reason.message)
            raise reason

    async def _controls(self, debit: Debit, owner: Signer) -> bool:
        """Returns False if a restore has also lost the customer, or its present key."""
        if not (debit.epoch or debit.may_be_lost):
            return True
        try:
            await self._available(debit, owner)
        except AccessDenied:
            await self._client.accounts.get(self._settings.account)  # raises if all keys are denied
            owners = await to_thread(members.owners, self._database, debit.account)
            if [x.public_key for x in owners] != [owner.public_key]:
                raise
            return False
        return True

    async def _finish_without_key(self, debit: Debit) -> None:
        """Decides from the history of the seller's accounts what a debit has moved."""
        settings, payer = self._settings, AccountId(bytes.fromhex(debit.account))
        payees = {settings.account: settings.key}
        if settings.top_up:
            payees[settings.top_up.account] = settings.top_up.key
        wanted = replace(self._recent_transfers(debit), counterparty=payer)
        for account, key in payees.items():
            signer = load_signer(settings.file(key), self._client.genesis)
            if moved := await self._search(debit, account, wanted, signer):
                await self._finish(debit, moved)
                return
        valid_until_ns = Stored.from_bytes(debit.envelope).valid_until_ns if debit.envelope else 0
        if self._database.now_ns() < valid_until_ns + _CLOCK_MARGIN_S * NS_PER_S:
            raise DebitPending(f"{debit.name} is pending: its transfer may still be committed.")
        reason = Rejected("The gateway's OWNER key no longer controls this account.")
        await self._give_up(debit, reason)

    async def _find(self, debit: Debit, owner: Signer, *, is_used: bool = False) -> _Moved | None:
        """Returns what the ledger has moved for a debit. `is_used` if it has refused the key.

        Where the look-up does not reach, this searches the customer's transfers: the recent ones,
        those since the debit was recorded, and those that a restore of the database has skipped.
        """
        found = await self._client.payments.find(debit.key, signer=owner)
        if found and (amount := _amount_of(debit, found.record)):
            return _Moved(found.sequence, amount)
        if found or is_used:
            return await self._search(debit, debit.account, transfers.TRANSFERS, owner)
        searches = [self._recent_transfers(debit)]
        if debit.is_legacy or not debit.is_pending:  # others were checked when they were recorded
            periods = await to_thread(audit_log.lost_periods, self._database)
            searches += [_transfers_between(*each) for each in periods]
        for wanted in searches:
            if found.complete_since_ns <= wanted.since_ns:
                continue
            if moved := await self._search(debit, debit.account, wanted, owner):
                return moved
        return None

    def _recent_transfers(self, debit: Debit) -> HistoryFilter:
        return _transfers_between(min(debit.created_at, self._recent_s()), self._database.now_s())

    async def _search(
        self, debit: Debit, account: str, wanted: HistoryFilter, signer: Signer
    ) -> _Moved | None:
        connection = self._client._connection  # noqa: SLF001 - no public search asks two nodes
        found = await first_confirmed(
            connection,
            connection.ids.account(account),
            wanted,
            lambda each: bool(_amount_of(debit, each.record)),
            signer,
        )
        return _Moved(found.sequence, _amount_of(debit, found.record)) if found else None

    def _too_little_error(self, available: int) -> Rejected:
        most = self._amounts.format(available)
        return Rejected("Expected more than 0, and %(most)s is available.", "amount", most=most)


def _transfers_between(first_s: int, last_s: int) -> HistoryFilter:
    since_s, until_s = max(0, first_s - _CLOCK_MARGIN_S), last_s + _CLOCK_MARGIN_S
    return replace(transfers.TRANSFERS, since_ns=since_s * NS_PER_S, until_ns=until_s * NS_PER_S)


def _amount_to_take(debit: Debit, available: int) -> int:
    if debit.may_be_lost:
        return min(debit.amount, available)
    if debit.kind == CHARGEBACK:
        return min(debit.requested, available)
    return debit.requested if debit.requested <= available else 0


def _amount_of(debit: Debit, record: object) -> int:
    """Returns a record's amount if it is this debit's transfer, or else 0."""
    if not isinstance(record, Transfer) or record.debit_account.hex() != debit.account:
        return 0
    return record.amount if record.unique and record.reference == debit.key else 0


def _conflict_error() -> Rejected:
    return Rejected("This ID was already used with another amount.", "id")


def _changed_error() -> Rejected:
    return Rejected("The balance has changed. Try again.", "amount")
