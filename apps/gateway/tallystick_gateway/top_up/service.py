"""Credits an account for an outside payment, exactly once.

The ledger forgets idempotency keys, so they are only a second line of defense. The invariants are:

1. An envelope is stored in its payment's row before it is sent. Whoever finds it there sends those
   same bytes, which the ledger executes at most once.
2. It is replaced, by compare-and-swap, only when the ledger has refused it or can no longer commit
   it. So a payment has at most one envelope in flight, however slow a process is.
3. No envelope is signed for a payment that is in the float's history. That covers a database that
   was restored from an old backup.
4. Nor is one signed for a payment of another float, whose history this key cannot read.

Cancelling or holding takes the place of signing, under the same conditions. `debits.py` has the
payments in the other direction.
"""

import asyncio
import logging
import shlex
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final
from urllib.parse import parse_qsl, urlencode, urlsplit

from tallystick import (
    AccountFlags,
    AccountId,
    AccountRow,
    AsyncClient,
    Code,
    ConnectionFailed,
    FundsHeld,
    InsufficientFunds,
    InvalidArgument,
    LimitExceeded,
    LimitTarget,
    RecordRefused,
    Signer,
    TallystickError,
    Transfer,
)
from tallystick.profile import load_signer
from tallystick.texts.amounts import parse_amount
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.problems.errors import (
    CodeExpired,
    CodeUsed,
    ConfigurationError,
    CreditCancelled,
    CreditConflict,
    CreditFailed,
    CreditHeld,
    CreditPending,
    DebitPending,
    FloatExhausted,
    NotFound,
)
from tallystick_gateway.problems.seller_problems import translatable
from tallystick_gateway.settings import PaymentLink, Settings
from tallystick_gateway.store import audit_log, refund_steps
from tallystick_gateway.store.codes import CODE_SOURCE, CodeBatch, RedemptionCodes, new_batch_id
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import Debit
from tallystick_gateway.store.payments import (
    CANCELLED,
    DUPLICATE,
    HELD,
    MAX_NOTE_CHARACTERS,
    MISSING_ACCOUNT,
    NO_ACCOUNT,
    NO_FLOAT,
    Credit,
    Payments,
    require_amount,
    require_note,
)
from tallystick_gateway.top_up import diagnosis, refunds, transfers
from tallystick_gateway.top_up.chargebacks import UNREADABLE, Chargebacks
from tallystick_gateway.top_up.debits import Debits
from tallystick_gateway.top_up.float_account import FloatHistory

CREDIT_TIMEOUT_S: Final = 15  # a browser or Stripe is waiting; the payment then stays pending
RECHECK_TIMEOUT_S: Final = 2  # then a repeated request is answered from the database
RETRY_EVERY_S: Final = 30  # each round reads the ledger a few times for each pending payment
_REVIEW: Final = "Check it at Stripe. Then credit the amount that you keep, or cancel it."
_BAD_ACCOUNT: Final = {
    Code.CREDIT_NOT_FOUND: MISSING_ACCOUNT,
    Code.ACCOUNT_CLOSED: translatable("the account is closed"),
    Code.ACCOUNT_FROZEN: translatable("the account is frozen"),
    Code.NOT_A_MEMBER: translatable("the account is not a netting member"),
    Code.UNIT_MISMATCH: translatable("the account has another unit"),
    Code.ISSUANCE_ACCOUNT: translatable("the account is the unit's issuance account"),
    Code.GRANT_ACCOUNT: translatable("the account belongs to a grant"),
}
_log = logging.getLogger("tallystick.gateway")


@dataclass(frozen=True, slots=True)
class FloatStatus:
    """What the float can pay and what it owes, in minor units.

    Attributes:
        available: Its balance.
        daily_remaining: What its limits still allow; None if it has no limit.
        pending_count: The payments that wait for their transfer.
        pending_amount: Their sum.
        failed_count: The payments that the seller must assign to an account.
    """

    available: int
    daily_remaining: int | None
    pending_count: int
    pending_amount: int
    failed_count: int = 0


class TopUps:
    """A gateway's top-ups. Every method can raise `DatabaseUnavailable`."""

    def __init__(self, client: AsyncClient, database: Database, settings: Settings) -> None:
        """Raises ConfigurationError if the gateway has no float, or its key is missing."""
        if settings.top_up is None:
            raise ConfigurationError(
                "This gateway has no float for top-ups.", advice="Run `tallystick top-up init`."
            )
        self._client = client
        self._unit = settings.unit
        self._float = AccountId(bytes.fromhex(settings.top_up.account))
        self._load_signer = partial(load_signer, settings.file(settings.top_up.key), client.genesis)
        self._load_signer()
        self._database = database
        self._payments = Payments(database)
        self._codes = RedemptionCodes(database)
        self._history = FloatHistory(client, database, self._float, self._load_signer)
        self.debits = Debits(client, database, settings, self.complete_before)
        pay = partial(self.credit, refunds.STRIPE_SOURCE, note="won dispute", is_automatic=True)
        self._chargebacks = Chargebacks(
            database, self.debits, AmountFormat(client, self._unit), pay
        )
        self._refunds_settled_until = 0  # an entry of the audit log
        self.explain_pending = partial(diagnosis.explain_pending, client, database, settings)

    @property
    def _signer(self) -> Signer:
        """The float's key. It is read each time, so that a new one needs no restart."""
        return self._load_signer()

    async def credit(
        self,
        source: str,
        payment_id: str,
        account: AccountId,
        amount: int,
        note: str = "",
        *,
        is_automatic: bool = False,
    ) -> Credit:
        """Transfers `amount` minor units from the float, once for each source and payment id.

        Returns after the ledger has committed the transfer. It is always safe to repeat. It also
        releases a payment that is held for a refund, unless the request `is_automatic`.

        Raises:
            InvalidArgument: Nothing was recorded.
            CreditPending: The payment is recorded, and `retry_pending` will complete it. The
                subclass `FloatExhausted` means that the float cannot pay it now.
            CreditConflict: The payment is recorded with another account or amount.
            CreditFailed: The account cannot receive it. It may be credited to another one, unless
                the error is the subclass `CreditCancelled` or `CreditHeld`.
        """
        require_amount(amount)
        if len(account) != len(NO_ACCOUNT) or account in {NO_ACCOUNT, self._float}:
            raise InvalidArgument(f"Invalid account: {account.hex()}. Expected a customer's.")
        values = source, payment_id, account, amount
        wanted, replaces = Credit(*values, created_at_ns=0, note=note), True
        if source == refunds.STRIPE_SOURCE and not is_automatic:
            note = await asyncio.to_thread(self._accept_refunds, payment_id, note)
        elif intent := refunds.intent_of(wanted):  # after a refund, only the seller sets the amount
            replaces = not await asyncio.to_thread(refunds.has_any, self._database, intent)
        is_new = await asyncio.to_thread(self._payments.record, *values, note, replaces=replaces)
        try:
            return replace(await self._complete(wanted, rechecks=not is_new), is_new=is_new)
        except (CreditPending, CreditFailed) as error:
            if is_new:
                _log_problem(wanted, error)
            raise

    def _accept_refunds(self, payment_id: str, note: str) -> str:
        """Accepts the refunds of a held payment. Returns the note, with the PaymentIntent's id."""
        require_note(note)
        with suppress(NotFound):
            known, _ = self._payments.get(refunds.STRIPE_SOURCE, payment_id)
            intent = refunds.intent_of(known)
            if known.failure == HELD:
                refunds.mark_reviewed(self._database, intent)
            if note and intent:
                return f"{note[: MAX_NOTE_CHARACTERS - len(intent) - 1]} {intent}"
        return note

    async def refund(self, report: refunds.Report) -> list[Credit]:
        """Records a refund or dispute. It cancels or holds a payment that is not credited, now or
        when that arrives, and takes back its share of one that is. Returns the recorded payments.

        Raises:
            ConnectionFailed, CreditPending, DebitPending: `retry_pending` will complete it.
        """
        known = await asyncio.to_thread(self._payments_of, report.intent)
        paid = report.paid or max(map(refunds.paid_of, known), default=0)
        await asyncio.to_thread(refunds.record, self._database, replace(report, paid=paid))
        return await self._apply_refunds(report.intent)

    async def _apply_refunds(self, intent: str) -> list[Credit]:
        await self._history.recheck(RECHECK_TIMEOUT_S)  # a credit that is lost is not taken back
        for credit in await asyncio.to_thread(self._payments_of, intent):
            await self._apply_blocking_failure(credit)
        found = await asyncio.to_thread(self._payments_of, intent)
        if found and found[-1].sequence:
            await self._chargebacks.settle(intent, found[-1])
        elif not await asyncio.to_thread(refunds.awaits_repeat, self._database, found):
            await self._chargebacks.settle(intent, None)
        return found

    async def _retry_refunds(self) -> None:
        read = partial(refund_steps.unsettled, self._database, self._refunds_settled_until)
        steps, last = await asyncio.to_thread(read)
        if not steps:
            self._refunds_settled_until = last
        for intent in dict.fromkeys(each.intent for each in steps):
            try:
                await self._apply_refunds(intent)
            except (ConnectionFailed, CreditPending, DebitPending) as error:
                _log.warning("The refund of %s is pending. %s", intent, error.message)

    def _payments_of(self, intent: str) -> list[Credit]:
        """Returns a PaymentIntent's payments and their duplicates, the credited ones last."""
        own = [x for x in self._payments.with_note_ending(intent) if refunds.intent_of(x) == intent]
        others = [other for each in own for other in self._payments.duplicates_of(each)]
        return sorted(own + others, key=lambda credit: credit.sequence)

    async def note_unreadable(self, event: str) -> None:
        """Lists a signed event of Stripe that cannot be read, because it may be a payment."""
        await asyncio.to_thread(audit_log.notify, self._database, UNREADABLE, event, event)

    async def record_failure(
        self, source: str, payment_id: str, amount: int, note: str, failure: str
    ) -> None:
        """Records a payment that has no account, unless it is known, for the seller to assign."""
        values = source, payment_id, NO_ACCOUNT, amount, note, failure
        await asyncio.to_thread(self._payments.record, *values)
        credit, _ = await asyncio.to_thread(self._payments.get, source, payment_id)
        await self._apply_blocking_failure(credit)

    async def retry_pending(self) -> int:
        """Completes the pending credits and debits that it can, oldest first, including those that
        a restore of the ledger has lost. Returns the number of credits.
        """
        try:
            await self._history.catch_up(CREDIT_TIMEOUT_S)
        except (TallystickError, TimeoutError) as error:
            _log.warning("Cannot read the float's history: %s", str(error) or "timed out")
            await self.debits.retry_pending()
            return 0
        count, exhausted, waiting = 0, [], set[str]()
        debits = await self.debits.pending()
        for credit in await asyncio.to_thread(self._payments.open):
            while debits and debits[0].time_ns < credit.created_at_ns:  # they refill the float
                await self.debits.retry(debits.pop(0), waiting)
            if credit.failure:
                continue
            try:
                await self._complete(credit)
                count += 1
            except FloatExhausted as error:  # a smaller one may fit
                exhausted.append((credit, error))
            except (CreditPending, CreditConflict, CreditFailed) as error:
                _log_problem(credit, error)
                if not isinstance(error.__cause__, RecordRefused | None):
                    break  # the ledger is unreachable, for the others too
        for debit in debits:
            await self.debits.retry(debit, waiting)
        if exhausted:
            _log_problem(*exhausted[0])
        await self._retry_refunds()
        return count

    async def complete_before(self, debit: Debit) -> None:
        """Completes the account's credits that preceded a debit, or raises `CreditPending`."""
        await self._history.catch_up()
        for credit in await asyncio.to_thread(self._payments.open):
            if credit.account.hex() == debit.account and credit.created_at_ns <= debit.time_ns:
                with suppress(CreditFailed, CreditConflict):
                    await self._complete(credit)

    async def cancel(self, source: str, payment_id: str) -> None:
        """Cancels a pending or failed payment permanently. It is safe to repeat.

        Raises:
            NotFound: It is not recorded.
            CreditConflict: It has been credited.
            CreditPending: It is not cancelled, because its transfer may still be committed.
        """
        credit, _ = await asyncio.to_thread(self._payments.get, source, payment_id)
        with suppress(CreditCancelled):
            await self._complete(credit, cancels=True, rechecks=True)
            advice = "Only the customer can transfer it back."
            raise CreditConflict(f"{credit.name} is already credited.", advice=advice)

    async def verify(self) -> int:
        """Makes this float's credited payments pending again if the ledger does not have them, as
        after its restore from a backup. Returns their number.
        """
        return await self._history.catch_up(starts_over=True)

    async def redeem(self, code: str, account: AccountId) -> Credit:
        """Credits a redemption code. The same account may repeat this.

        Raises:
            CodeNotFound, CodeUsed, CodeExpired: The code is of no use.
            CreditPending, CreditFailed: As for `credit`. A pending code belongs to this account.
        """
        payment_id, amount, note = await asyncio.to_thread(self._codes.look_up, code)
        try:
            return await self.credit(CODE_SOURCE, payment_id, account, amount, note)
        except CreditConflict:
            raise CodeUsed("This code has already been redeemed.") from None
        except CreditCancelled:
            raise CodeExpired("This code was revoked.") from None

    async def create_codes(
        self,
        amount: int,
        count: int,
        *,
        expires_at: int = 0,
        note: str = "",
        batch_id: str | None = None,
    ) -> list[str]:
        """Returns new redemption codes, which cannot be shown again.

        Raises:
            InvalidArgument: An argument is out of range.
            NameTaken: A batch has this id already.
        """
        batch_id = new_batch_id() if batch_id is None else batch_id
        values = amount, count, expires_at, note, batch_id
        return await asyncio.to_thread(self._codes.create, *values)

    async def batches(self, limit: int) -> list[CodeBatch]:
        """Returns batches of codes, newest first."""
        return await asyncio.to_thread(self._codes.batches, limit)

    async def revoke_batch(self, batch_id: str) -> None:
        """Revokes a batch's unused codes, and cancels its pending ones, now or at their next retry.

        Raises:
            NotFound: It does not exist.
        """
        await asyncio.to_thread(self._codes.revoke, batch_id)
        with suppress(CreditPending):
            for credit in await asyncio.to_thread(self._payments.open):
                if credit.source == CODE_SOURCE:
                    await self._apply_blocking_failure(credit)

    async def credits(
        self,
        account: AccountId | None = None,
        *,
        limit: int,
        before: int | None = None,
        only_open: bool = False,
    ) -> list[Credit]:
        """Returns payments, newest first. `before` is the `created_at_ns` of the previous page's
        last one. `only_open` selects those that are pending or have failed.
        """
        page = self._payments.page
        return await asyncio.to_thread(page, account, limit, before, only_open=only_open)

    async def float_status(self) -> FloatStatus:
        """Raises the SDK's errors if the ledger is unreachable, or the key is revoked."""
        unpaid = await asyncio.to_thread(self._payments.open)
        pending = [each.amount for each in unpaid if not each.failure]
        failed_count = len(unpaid) - len(pending)
        funds = await self._funds(await self._history.row())
        return FloatStatus(*funds, len(pending), sum(pending), failed_count)

    def read_amount(self, text: str) -> int:
        """Returns an amount such as `12.50` or `12.50 USD` in minor units of the gateway's unit.

        Raises:
            InvalidArgument: It is malformed, has too many decimals, or is in another unit.
        """
        exponent = len(str(self._client.read_amount(f"1 {self._unit}"))) - 1
        return parse_amount(text, {self._unit: exponent}, unit=self._unit, example=self._unit).steps

    def decimal(self, amount: int) -> str:
        return self._client.write_amount(amount, self._unit).partition(" ")[0]

    def describe(self, credit: Credit) -> Json:
        """Returns a payment as the admin API and the commands show it."""
        return {
            "source": credit.source,
            "payment_id": credit.payment_id,
            "account": None if credit.account == NO_ACCOUNT else credit.account.hex(),
            "amount": self.decimal(credit.amount),
            "unit": self._unit,
            "status": credit.status,
            "created_at": credit.created_at,
            "sequence": credit.sequence or None,
            "note": credit.note,
            "failure": credit.failure or None,
        }

    def _blocking_failure(self, credit: Credit) -> str:
        """Returns the `failure` that a payment must get instead of a transfer, or ""."""
        if credit.source == CODE_SOURCE and self._codes.is_revoked(credit.payment_id):
            return CANCELLED
        return refunds.blocking_failure(self._database, credit)

    async def _apply_blocking_failure(self, credit: Credit) -> None:
        if await asyncio.to_thread(self._blocking_failure, credit):
            with suppress(CreditFailed, CreditConflict):
                await self._complete(credit)

    async def _usable_float(self, credit: Credit) -> AccountRow:
        if (row := await self._history.row()).is_frozen or row.flags & AccountFlags.CLOSED:
            raise CreditPending(f"{credit.name} is pending: the float is closed or frozen.")
        return row

    async def _funds(self, row: AccountRow) -> tuple[int, int | None]:
        now_ns = self._client.now_ns()
        remaining = [
            max(0, x.amount - x.used_at(now_ns))
            for x in await self._client.limits.of_key(signer=self._signer)
            if x.unit == row.unit
            and x.target is not LimitTarget.PAYEE
            and (x.target is not LimitTarget.ACCOUNT or x.subject.startswith(self._float))
        ]
        return row.available, min(remaining, default=None)

    async def _complete(
        self, wanted: Credit, *, cancels: bool = False, rechecks: bool = False
    ) -> Credit:
        """Returns a recorded payment once its transfer is committed. `rechecks` if it may have been
        credited before a restore of the ledger.
        """
        name = wanted.name
        try:
            async with asyncio.timeout(CREDIT_TIMEOUT_S):
                if rechecks:
                    await self._history.recheck(RECHECK_TIMEOUT_S)
                for _ in range(transfers.MAX_ATTEMPTS):
                    credit, envelope = await asyncio.to_thread(self._load_payment, wanted)
                    if credit.sequence:
                        return credit
                    failure = (
                        CANCELLED
                        if cancels
                        else await asyncio.to_thread(self._blocking_failure, credit)
                    )
                    if credit.failure and failure != CANCELLED:
                        raise self._failure_error(credit)
                    await self._attempt(credit, envelope, failure)
        except (CreditPending, CreditConflict, CreditFailed):
            raise
        except (InsufficientFunds, FundsHeld, LimitExceeded) as error:
            raise _float_exhausted_error(is_empty=not isinstance(error, LimitExceeded)) from None
        except (TallystickError, TimeoutError) as error:
            raise CreditPending(transfers.pending_message(name, error)) from error
        raise CreditPending(f"{name} is pending: other requests are working on it.")

    def _failure_error(self, credit: Credit) -> CreditFailed:
        message = f"{credit.name} cannot be credited: {credit.failure}."
        if credit.failure != DUPLICATE:
            return CreditFailed(message, advice=_REVIEW if credit.failure == HELD else "")
        source, amount = credit.source, f"{self.decimal(credit.amount)} {self._unit}"
        held_id, new_id = map(shlex.quote, (credit.payment_id, f"{source}-{credit.payment_id}"))
        return CreditHeld(
            message,
            advice=f"Run `tallystick top-up cancel --source {source} --id {held_id}`. Only for a "
            f"different payment, then run `tallystick top-up credit {credit.account.hex()} "
            f"{amount} --source {source} --id {new_id}`.",
        )

    def _load_payment(self, wanted: Credit) -> tuple[Credit, bytes]:
        """Returns a payment's row and envelope. Raises if it is cancelled, or differs."""
        credit, envelope = self._payments.get(wanted.source, wanted.payment_id)
        if credit.failure == CANCELLED:
            raise CreditCancelled(f"{credit.name} was cancelled.")
        if (credit.account, credit.amount) != (wanted.account, wanted.amount):
            amount = self._client.write_amount(credit.amount, self._unit)
            raise CreditConflict(
                f"{credit.name} is already recorded: {amount} to {credit.account.hex()}."
            )
        return credit, envelope

    async def _attempt(self, credit: Credit, envelope: bytes, failure: str) -> None:
        """Completes a payment, or gives it the `failure`, unless another process changes it."""
        cancels = bool(failure)
        if credit.float_account not in {"", NO_FLOAT, self._float.hex()}:
            raise CreditPending(
                f"{credit.name} may have been paid by the former float {credit.float_account}.",
                advice="Retry or cancel it with that float's account and key in [top_up].",
            )
        resolve = partial(transfers.outcome, self._client, envelope, cancels=cancels)
        if envelope and (receipt := await resolve(self._signer)) and receipt.ok:
            await self._save(replace(credit, sequence=receipt.sequence))
        elif found := await self._history.find(credit):
            if not envelope:
                await asyncio.to_thread(self._chargebacks.list_if_refunded, found)
            await self._save(found)
        elif cancels:
            await asyncio.to_thread(self._payments.swap, credit, envelope, failure=failure)
        elif credit.float_account == NO_FLOAT or (
            not envelope and await asyncio.to_thread(self._history.has_unrecorded_duplicate, credit)
        ):
            held = {"failure": DUPLICATE, "float_account": NO_FLOAT}
            await asyncio.to_thread(self._payments.swap, credit, envelope, **held)
        else:
            await self._pay(credit, envelope)

    async def _pay(self, credit: Credit, old_envelope: bytes) -> None:
        row, own = await self._usable_float(credit), self._float.hex()
        if old_envelope:  # so that retries do not fill the ledger with refused transfers
            available, remaining = await self._funds(row)
            if credit.amount > min(available, available if remaining is None else remaining):
                raise _float_exhausted_error(is_empty=credit.amount > available)
        draft, swap = self._client.draft(self._signer), self._payments.swap
        draft.add(Transfer(row.account, credit.account, credit.amount, credit.key, unique=True))
        new = draft.seal().envelope
        if not await asyncio.to_thread(swap, credit, old_envelope, envelope=new, float_account=own):
            return
        receipt = await self._client.submit(new, signer=self._signer)
        if failure := _BAD_ACCOUNT.get(code := receipt[0].code):
            row = await self._usable_float(credit)  # the code does not say which account it means
            if code is Code.NOT_A_MEMBER and not row.available:  # only a member has funds
                raise _float_exhausted_error(is_empty=True)
            await asyncio.to_thread(
                swap, credit, new, failure=failure, envelope=b"", float_account=""
            )
        else:
            sequence = receipt.require_ok().sequence
            await self._save(replace(credit, sequence=sequence, float_account=own))

    async def _save(self, transferred: Credit) -> None:
        await asyncio.to_thread(self._payments.complete, transferred)


def open_debits(client: AsyncClient, database: Database, settings: Settings) -> Debits:
    """Returns a gateway's debits. Only those that a restore has lost need the float's key."""

    async def complete_credits(debit: Debit) -> None:
        if settings.top_up:
            await TopUps(client, database, settings).complete_before(debit)

    return Debits(client, database, settings, complete_credits)


def payment_url(link: PaymentLink, account: AccountId) -> str:
    """Returns the address at which a customer pays for this account."""
    parts = urlsplit(link.url)
    query = dict(parse_qsl(parts.query)) | {"client_reference_id": account.hex()}
    return parts._replace(query=urlencode(query)).geturl()


def require_outside_source(source: str) -> None:
    if source == CODE_SOURCE:
        raise InvalidArgument(f"Invalid source: {source}. It is reserved for redemption codes.")


def _log_problem(credit: Credit, error: TallystickError) -> None:
    is_named = error.message.startswith(credit.name)
    _log.warning("%s", error.message if is_named else f"{credit.name}: {error.message}")


def _float_exhausted_error(*, is_empty: bool) -> FloatExhausted:
    reason = "has too little money" if is_empty else "has reached its daily limit"
    return FloatExhausted(f"The payment is recorded and pending: the float {reason}.")
