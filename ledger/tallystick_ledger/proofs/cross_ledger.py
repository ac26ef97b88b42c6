"""Verifies a cross-ledger payment from the signed receipts of both ledgers.

The two records refer to each other:

    CAPTURE on the payer's ledger                 TRANSFER on the payee's ledger
        destination.ledger   ───────────────────▶     the ledger
        delivered            ───────────────────▶     its sequence number
        destination.account, .amount ───────────▶     credit account, amount
        hold                 ◀───────────────────     reference, UNIQUE

A capture can name only the destination that the payer signed, and is then the hold's only charge.
The pair therefore proves that the payer was charged once and that the payee received the requested
amount. The transfer names one hold, so it cannot be reused to prove another payment.

The pair does not prove who owns the accounts, or rule out a second payment or a later refund. That
requires both logs. A destination has only four bytes of the ledger id, and anyone can create a
ledger with the same prefix, so the verifier must trust both geneses.

Source: docs/guides/cross-ledger.md.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.ids import AccountId, HoldId, LedgerId, SequenceNumber, TimestampNs
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Capture, Destination, Raw, Record, Transfer, decode
from tallystick_ledger.results import Cause


@dataclass(frozen=True, slots=True)
class Half:
    """One leg of a cross-ledger payment: a capture or transfer on a single ledger.

    The payer pays the relayer on the source ledger, and the relayer pays the payee on the
    destination ledger. `timestamp_ns` is by that ledger's clock, and `amount` in minor units.
    """

    ledger_id: LedgerId
    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    debit_account: AccountId
    credit_account: AccountId
    amount: int


@dataclass(frozen=True, slots=True)
class Crossing:
    """A verified cross-ledger payment: the payer's charge and the payee's delivery.

    `hold` is on the payer's ledger. `charged` goes to the relayer and includes the fee.
    """

    hold: HoldId
    charged: Half
    delivered: Half

    @property
    def payer(self) -> AccountId:
        return self.charged.debit_account

    @property
    def payee(self) -> AccountId:
        return self.delivered.credit_account

    @property
    def price(self) -> int:
        """The amount charged to the payer, in minor units of the source ledger."""
        return self.charged.amount

    @property
    def amount(self) -> int:
        """The amount delivered to the payee, in minor units of the destination ledger."""
        return self.delivered.amount


def reference_of(hold: HoldId) -> int:
    """Returns the reference for the transfer that delivers a cross-ledger hold's payment on the
    other ledger.
    """
    return int.from_bytes(hold, "little")


def verify_crossing(
    one: SignedReceipt,
    other: SignedReceipt,
    ledgers: Iterable[Genesis | History],
    quorum: int | None = None,
) -> Crossing:
    """Verifies two receipts, in either order, as the legs of one cross-ledger payment.

    Args:
        one: The receipt of the capture or of the transfer.
        other: The other receipt.
        ledgers: The trusted ledgers: a genesis, or a history if the membership has changed.
        quorum: Number of nodes that must have signed each receipt, or None for all.

    Raises:
        ProofError: A receipt is invalid or from an unknown ledger, or the two do not match.
    """
    histories = (
        each if isinstance(each, History) else History.from_genesis(each) for each in ledgers
    )
    known = {each.genesis.ledger_id: each for each in histories}
    for receipt in (one, other):
        ledger_id = ledger_of(receipt)
        if ledger_id not in known:
            raise ProofError(f"a receipt is from the unknown ledger {ledger_id.hex()}")
        known[ledger_id].verify(receipt).require_quorum(quorum)
    is_reversed = isinstance(_record(other), Capture)
    return check_crossing(other, one) if is_reversed else check_crossing(one, other)


def check_crossing(capture: SignedReceipt, transfer: SignedReceipt) -> Crossing:
    """Checks that two already verified receipts form one cross-ledger payment.

    This function does not check signatures.

    Raises:
        ProofError: The receipts do not match. The message names the difference.
    """
    record, paying = _record(capture), _record(transfer)
    if not isinstance(record, Capture) or record.destination is None:
        raise ProofError(f"record {capture.sequence} is not a cross-ledger capture")
    charged, ledger_id = _extract_payer_side(capture, record), ledger_of(transfer)
    if not record.destination.is_on(ledger_id):
        raise ProofError(
            f"the payment is for ledger {record.destination.ledger.hex()}…, but the other receipt "
            f"is from ledger {ledger_id.hex()}"
        )
    if record.delivered != transfer.sequence:
        raise ProofError(
            f"the capture cites record {record.delivered} of the other ledger, "
            f"not record {transfer.sequence}"
        )
    if not isinstance(paying, Transfer):
        raise ProofError(f"record {transfer.sequence} on the destination ledger is not a transfer")
    if not transfer.outcome.is_ok:
        raise ProofError(f"the transfer was rejected: {transfer.outcome.code.name}")
    if differs := misfit(paying, record.hold, record.destination):
        raise ProofError(differs)
    moved = paying.debit_account, paying.credit_account, paying.amount
    delivered = Half(ledger_id, transfer.sequence, transfer.timestamp_ns, *moved)
    return Crossing(record.hold, charged, delivered)


def misfit(transfer: Transfer, hold: HoldId, destination: Destination) -> str:
    """Returns the reason why a transfer does not count as delivery of a cross-ledger hold, or "" if
    it does.
    """
    if transfer.reference != reference_of(hold):
        return f"the transfer's reference is not the id of hold {hold.hex()}"
    if transfer.credit_account != destination.account:
        paid, wanted = transfer.credit_account.hex(), destination.account.hex()
        return f"the transfer pays account {paid}, not {wanted}"
    if transfer.amount != destination.amount:
        return f"the transfer pays {transfer.amount:,} minor units, expected {destination.amount:,}"
    if transfer.exchange is not None:
        return "the transfer is an exchange, so the payee paid for it"
    return "" if transfer.unique else ("the transfer has no idempotency key (UNIQUE flag)")


def ledger_of(receipt: SignedReceipt) -> LedgerId:
    """Returns the id of the ledger that a receipt claims to come from.

    Raises:
        ProofError: The receipt's envelope header is invalid.
    """
    try:
        return receipt.header.ledger_id
    except LedgerError as error:
        raise ProofError(f"the receipt's envelope header is invalid: {error}") from error


def _record(receipt: SignedReceipt) -> Record | Raw:
    try:
        return decode(receipt.record)
    except LedgerError as error:
        raise ProofError(f"failed to decode record {receipt.sequence}: {error}") from error


def _extract_payer_side(receipt: SignedReceipt, capture: Capture) -> Half:
    """Extracts the payer's side of a cross-ledger payment from the receipt of a successful final
    capture.

    A repeated capture also succeeds, but only the capture that closed the hold has an effect, and
    only the effect names the accounts.
    """
    if not receipt.outcome.is_ok:
        raise ProofError(f"the capture was rejected: {receipt.outcome.code.name}")
    if not capture.final:
        raise ProofError("the capture lacks the FINAL flag, so it does not complete the payment")
    for effect in receipt.decoded_effects():
        if effect.origin == capture.hold and effect.cause in (Cause.CAPTURE, Cause.RELEASE):
            moved = effect.debit_account, effect.credit_account, capture.amount
            return Half(ledger_of(receipt), receipt.sequence, receipt.timestamp_ns, *moved)
    raise ProofError("the capture's receipt shows no charge: it may repeat an earlier capture")
