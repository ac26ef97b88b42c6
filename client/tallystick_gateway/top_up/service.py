"""Credits an account for an outside payment, exactly once.

The ledger forgets idempotency keys, so they are only a second line of defense. The invariants are:

1. An envelope is stored in its payment's row before it is sent. Whoever finds it there sends those
   same bytes, which the ledger executes at most once.
2. It is replaced, by compare-and-swap, only when the ledger has refused it or can no longer commit
   it. So a payment has at most one envelope in flight, however slow a process is.
3. No envelope is signed for a payment that is in the float's history. That covers a database that
   was restored from an old backup.
"""

import asyncio
import logging
import re
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import parse_qsl, urlencode, urlsplit

from sqlalchemy import select

from tallystick import (
    AccountId,
    AsyncClient,
    Code,
    FundsHeld,
    InsufficientFunds,
    InvalidArgument,
    LimitExceeded,
    LimitTarget,
    Presence,
    Receipt,
    RecordRefused,
    Stored,
    TallystickError,
    Transfer,
)
from tallystick.building.references import reference_number
from tallystick.profile import load_signer
from tallystick.texts.amounts import parse_amount
from tallystick_gateway.errors import (
    CodeUsed,
    ConfigurationError,
    CreditConflict,
    CreditFailed,
    CreditPending,
    FloatExhausted,
)
from tallystick_gateway.json_codec import Json
from tallystick_gateway.settings import PaymentLink, Settings
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import CUSTOMERS
from tallystick_gateway.top_up.codes import CODE_SOURCE, CodeBatch, Codes, new_batch_id
from tallystick_gateway.top_up.float_account import FloatHistory
from tallystick_gateway.top_up.payments import NO_ACCOUNT, Credit, Payments, require_amount

CREDIT_TIMEOUT_S: Final = 15  # a browser or Stripe is waiting; the payment then stays pending
MAX_ATTEMPTS: Final = 8  # one is repeated only if another process has changed the row
_NOBODYS: Final = AccountId(b"\xff" * 16)
_BAD_ACCOUNT: Final = {
    Code.CREDIT_NOT_FOUND: "the account does not exist",
    Code.ACCOUNT_CLOSED: "the account is closed",
    Code.UNIT_MISMATCH: "the account has another unit",
    Code.ISSUANCE_ACCOUNT: "the account is the unit's issuance account",
    Code.GRANT_ACCOUNT: "the account belongs to a grant",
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
        self._signer = load_signer(settings.file(settings.top_up.key), client.genesis)
        self._payments = Payments(database)
        self._codes = Codes(database)
        self._history = FloatHistory(client, database, self._float, self._signer)

    async def credit(
        self, source: str, payment_id: str, account: AccountId, amount: int, note: str = ""
    ) -> Credit:
        """Transfers `amount` minor units from the float, once for each source and payment id.

        Returns after the ledger has committed the transfer. It is always safe to repeat.

        Raises:
            InvalidArgument: Nothing was recorded.
            CreditPending: The payment is recorded, and `retry_pending` will complete it. The
                subclass `FloatExhausted` means that the float cannot pay it now.
            CreditConflict: The payment is recorded with another account or amount.
            CreditFailed: The account cannot receive it. It may be credited to another one.
        """
        require_amount(amount)
        if len(account) != len(NO_ACCOUNT) or account in {NO_ACCOUNT, self._float}:
            raise InvalidArgument(f"Invalid account: {account.hex()}. Expected a customer's.")
        values = source, payment_id, account, amount
        is_new = await asyncio.to_thread(self._payments.record, *values, note)
        return replace(await self._complete(Credit(*values, created_at_ns=0)), is_new=is_new)

    async def record_failure(
        self, source: str, payment_id: str, amount: int, note: str, failure: str
    ) -> None:
        """Records a payment that has no account, unless it is known, for the seller to assign."""
        values = source, payment_id, NO_ACCOUNT, amount, note, failure
        await asyncio.to_thread(self._payments.record, *values)

    async def retry_pending(self) -> int:
        """Completes the pending payments that it can, oldest first, and returns their number."""
        count = 0
        for credit in await asyncio.to_thread(self._payments.open):
            if credit.failure:
                continue
            try:
                await self._complete(credit)
                count += 1
            except FloatExhausted:
                continue  # a smaller one may fit
            except (CreditPending, CreditConflict, CreditFailed) as error:
                _log.warning("%s", error.message)
                if not isinstance(error.__cause__, RecordRefused | None):
                    break  # the ledger is unreachable, for the others too
        return count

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
        """Revokes a batch's unused codes. Raises NotFound if it does not exist."""
        await asyncio.to_thread(self._codes.revoke, batch_id)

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
        return FloatStatus(*await self._funds(), len(pending), sum(pending), failed_count)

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

    async def _funds(self) -> tuple[int, int | None]:
        row = await self._client.accounts.get(self._float, signer=self._signer)
        if row is None:
            raise ConfigurationError("top_up.key does not belong to the owner of top_up.account.")
        now_ns, own = self._client.now_ns(), (self._signer.public_key, self._float)
        remaining = [
            max(0, x.amount - x.used_at(now_ns))
            for x in await self._client.limits(signer=self._signer)
            if x.unit == row.unit
            and x.target is not LimitTarget.PAYEE
            and (x.target is LimitTarget.PRINCIPAL or x.subject.startswith(own))
        ]
        return row.available, min(remaining, default=None)

    async def _complete(self, wanted: Credit) -> Credit:
        """Returns a recorded payment once its transfer is committed."""
        name = f"Payment {wanted.payment_id} from {wanted.source}"
        try:
            async with asyncio.timeout(CREDIT_TIMEOUT_S):
                for _ in range(MAX_ATTEMPTS):
                    credit, envelope = await asyncio.to_thread(
                        self._payments.get, wanted.source, wanted.payment_id
                    )
                    if (credit.account, credit.amount) != (wanted.account, wanted.amount):
                        amount = self._client.write_amount(credit.amount, self._unit)
                        raise CreditConflict(
                            f"{name} is already recorded: {amount} to {credit.account.hex()}."
                        )
                    if credit.failure:
                        raise CreditFailed(f"{name} cannot be credited: {credit.failure}.")
                    if credit.sequence:
                        return credit
                    await self._attempt(credit, envelope)
        except (CreditPending, CreditConflict, CreditFailed):
            raise
        except (InsufficientFunds, FundsHeld, LimitExceeded) as error:
            raise _exhausted(is_empty=not isinstance(error, LimitExceeded)) from None
        except TallystickError as error:
            raise CreditPending(f"{name} is pending. {error.code}: {error.message}") from error
        except TimeoutError as error:
            raise CreditPending(f"{name} is pending: the ledger did not respond.") from error
        raise CreditPending(f"{name} is pending: other requests are working on it.")

    async def _attempt(self, credit: Credit, envelope: bytes) -> None:
        """Completes a pending payment or marks it as failed, unless another process changes it."""
        if envelope and (receipt := await self._outcome(envelope)) and receipt.ok:
            return await self._save(replace(credit, sequence=receipt.sequence))
        if found := await self._history.find(credit):
            return await self._save(found)
        if envelope:  # so that retries do not fill the ledger with refused transfers
            available, remaining = await self._funds()
            if credit.amount > min(available, available if remaining is None else remaining):
                raise _exhausted(is_empty=credit.amount > available)
        draft, key = self._client.draft(self._signer), reference_number(credit.idempotency_key)
        draft.add(Transfer(self._float, credit.account, credit.amount, key, unique=True))
        new = draft.seal()
        if await asyncio.to_thread(self._payments.swap, credit, envelope, envelope=new.envelope):
            receipt = await self._client.submit(new, signer=self._signer)
            if failure := _BAD_ACCOUNT.get(receipt[0].code):
                await asyncio.to_thread(self._payments.swap, credit, new.envelope, failure=failure)
            else:
                await self._save(replace(credit, sequence=receipt.require_ok().sequence))
        return None

    async def _outcome(self, envelope: bytes) -> Receipt | None:
        """Returns the receipt of a stored envelope, or None if it can never be executed."""
        stored = Stored.from_bytes(envelope, self._signer.principal)
        info = await self._client.resolve(stored, signer=self._signer)
        if info.presence is Presence.NOT_YET and stored.valid_until_ns < self._client.now_ns():
            # An idle ledger's time stands still. This refused transfer advances it.
            with suppress(RecordRefused):
                await self._client.payments.transfer(_NOBODYS, self._float, 1, signer=self._signer)
            info = await self._client.resolve(stored, signer=self._signer)
        if info.presence is Presence.NOT_YET:
            return await self._client.submit(stored, signer=self._signer)
        return info.receipt

    async def _save(self, transferred: Credit) -> None:
        await asyncio.to_thread(self._payments.complete, transferred)


def payment_url(link: PaymentLink, account: AccountId) -> str:
    """Returns the address at which a customer pays for this account."""
    parts = urlsplit(link.url)
    query = dict(parse_qsl(parts.query)) | {"client_reference_id": account.hex()}
    return parts._replace(query=urlencode(query)).geturl()


def account_of(database: Database, customer: str) -> AccountId | None:
    """Returns the account with this id, or that of the customer with this name. Blocks.

    Raises:
        InvalidArgument: Several customers have the name.
    """
    if re.fullmatch("[0-9a-fA-F]{32}", customer):
        return AccountId(bytes.fromhex(customer))
    with database.connect() as connection:
        query = select(CUSTOMERS.c.account).where(CUSTOMERS.c.name == customer)
        found = connection.scalars(query).all() if customer.isprintable() else ()
    if len(found) > 1:
        raise InvalidArgument(f"Several customers are named {customer}. Pass the account's id.")
    return AccountId(bytes.fromhex(found[0])) if found else None


def require_outside_source(source: str) -> None:
    if source == CODE_SOURCE:
        raise InvalidArgument(f"Invalid source: {source}. It is reserved for redemption codes.")


def _exhausted(*, is_empty: bool) -> FloatExhausted:
    reason = "has too little money" if is_empty else "has reached its daily limit"
    return FloatExhausted(f"The payment is recorded and pending: the float {reason}.")
