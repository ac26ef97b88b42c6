"""Asks the ledger what became of a credit's or a debit's transfer."""

from typing import Final

from tallystick import (
    ArchiveUnavailable,
    AsyncClient,
    HistoryFilter,
    Kind,
    Outcome,
    Presence,
    Receipt,
    Signer,
    Stored,
    TallystickError,
)
from tallystick.texts.timestamps import format_instant
from tallystick_gateway.problems.errors import CreditPending

TRANSFERS: Final = HistoryFilter(kinds=(Kind.TRANSFER,), outcome=Outcome.EXECUTED)
MAX_ATTEMPTS: Final = 8  # one is repeated only if the row or the balance has changed meanwhile
HISTORY_DEADLINE_S: Final = 8  # well within a request's timeout, so that the cause is reported
NEEDS_ARCHIVE: Final = (
    "the check against duplicates needs old history, and the ledger's archive is unreachable"
)


async def outcome(
    client: AsyncClient, envelope: bytes, signer: Signer, *, cancels: bool = False
) -> Receipt | None:
    """Returns the receipt of a stored envelope, or None if it can never be executed. Sends an
    envelope that is still valid, or raises `CreditPending` if the caller `cancels` the payment.
    """
    stored = Stored.from_bytes(envelope, signer.principal)
    info = await client.resolve(stored, signer=signer)
    if info.presence is not Presence.NOT_YET:
        return info.receipt
    if cancels:
        raise CreditPending(
            "The payment cannot be cancelled while its transfer may still be committed.",
            advice=f"Try again after {format_instant(stored.valid_until_ns)} UTC.",
        )
    return await client.submit(stored, signer=signer)


def pending_message(name: str, cause: TallystickError | TimeoutError) -> str:
    if isinstance(cause, ArchiveUnavailable):
        return f"{name} is pending: {NEEDS_ARCHIVE}."
    if isinstance(cause, TallystickError):
        return f"{name} is pending. {cause.code}: {cause.message}"
    return f"{name} is pending: the ledger did not respond, or its history is still being read."
