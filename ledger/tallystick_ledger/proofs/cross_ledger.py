"""A payment between two ledgers, proved by two receipts: a capture here, a transfer there.

    CAPTURE on the payer's ledger                 TRANSFER on the payee's ledger
        destination.ledger   ───────────────────▶     the ledger
        delivered            ───────────────────▶     its sequence number
        destination.account, .amount ───────────▶     credit account, amount
        hold                 ◀───────────────────     reference, UNIQUE

A capture can name only the destination that the payer signed, and is then all that the hold pays.
So the pair proves that the payer was charged once, and that the payee got what the payer asked
for. The transfer names one hold, so it cannot serve as the proof of another payment.

The pair does not prove that nobody paid the payee again, that nothing was refunded later, or who
owns the accounts: that takes both logs. A destination has only four bytes of a ledger's id, and
anybody can make a ledger that shares them: the reader must trust both geneses.

Source: docs/guides/proofs.md.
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
    """What a payment did on one of its two ledgers.

    Attributes:
        ledger_id: That ledger.
        sequence: Of the capture, or of the transfer.
        timestamp_ns: Of that record, by that ledger's clock.
        debit_account: The payer's; on the payee's ledger, the agent's.
        credit_account: The agent's; on the payee's ledger, the payee's.
        amount: In the smallest steps of these accounts' unit.
    """

    ledger_id: LedgerId
    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    debit_account: AccountId
    credit_account: AccountId
    amount: int


@dataclass(frozen=True, slots=True)
class Crossing:
    """One payment from end to end.

    Attributes:
        hold: On the payer's ledger.
        charged: What the payer paid the agent, its fee included.
        delivered: What the agent paid the payee.
    """

    hold: HoldId
    charged: Half
    delivered: Half

    @property
    def payer(self) -> AccountId:
        """The account that paid."""
        return self.charged.debit_account

    @property
    def payee(self) -> AccountId:
        """The account that was paid, on the other ledger."""
        return self.delivered.credit_account

    @property
    def price(self) -> int:
        """What the payer paid, in the smallest steps of its unit."""
        return self.charged.amount

    @property
    def amount(self) -> int:
        """What the payee got, in the smallest steps of its unit."""
        return self.delivered.amount


def reference_of(hold: HoldId) -> int:
    """Returns the reference by which a transfer on another ledger names a hold."""
    return int.from_bytes(hold, "little")


def verify_crossing(
    one: SignedReceipt,
    other: SignedReceipt,
    ledgers: Iterable[Genesis | History],
    quorum: int | None = None,
) -> Crossing:
    """Verifies two receipts, each by the nodes of its ledger, and checks them as one payment.

    Args:
        one: The capture's receipt or the transfer's.
        other: The other one.
        ledgers: Those that the reader trusts: a genesis, or a history where nodes have changed.
        quorum: How many nodes must have signed each receipt; None for all.

    Raises:
        ProofError: A receipt is of none of these ledgers or proves nothing, or the two do not fit.
    """
    histories = (
        each if isinstance(each, History) else History.from_genesis(each) for each in ledgers
    )
    known = {each.genesis.ledger_id: each for each in histories}
    for receipt in (one, other):
        ledger_id = ledger_of(receipt)
        if ledger_id not in known:
            raise ProofError(f"a receipt is of the unknown ledger {ledger_id.hex()}")
        known[ledger_id].verify(receipt).require(quorum)
    is_reversed = isinstance(_record(other), Capture)
    return check_crossing(other, one) if is_reversed else check_crossing(one, other)


def check_crossing(capture: SignedReceipt, transfer: SignedReceipt) -> Crossing:
    """Checks two receipts as one payment. Verify each of them first: this checks no signature.

    Raises:
        ProofError: They are not one payment; the message names what differs.
    """
    record, paying = _record(capture), _record(transfer)
    if not isinstance(record, Capture) or record.destination is None:
        raise ProofError(f"record {capture.sequence} is no capture with a destination")
    charged, ledger_id = _charged(capture, record), ledger_of(transfer)
    if not record.destination.is_on(ledger_id):
        raise ProofError(
            f"the payment is for ledger {record.destination.ledger.hex()}…, "
            f"but the other receipt is of ledger {ledger_id.hex()}"
        )
    if record.delivered != transfer.sequence:
        raise ProofError(
            f"the capture cites record {record.delivered} of the other ledger, "
            f"not record {transfer.sequence}"
        )
    if not isinstance(paying, Transfer):
        raise ProofError(f"record {transfer.sequence} of the other ledger is no transfer")
    if not transfer.outcome.is_ok:
        raise ProofError(f"the transfer was refused: {transfer.outcome.code.name}")
    if differs := misfit(paying, record.hold, record.destination):
        raise ProofError(differs)
    moved = paying.debit_account, paying.credit_account, paying.amount
    delivered = Half(ledger_id, transfer.sequence, transfer.timestamp_ns, *moved)
    return Crossing(record.hold, charged, delivered)


def misfit(transfer: Transfer, hold: HoldId, destination: Destination) -> str:
    """Returns why a transfer does not pay what a hold asks for; empty if it does."""
    if transfer.reference != reference_of(hold):
        return f"the transfer's reference is not the id of hold {hold.hex()}"
    if transfer.credit_account != destination.account:
        paid, wanted = transfer.credit_account.hex(), destination.account.hex()
        return f"the transfer pays account {paid}, not {wanted}"
    if transfer.amount != destination.amount:
        return f"the transfer pays {transfer.amount:,} steps, not {destination.amount:,}"
    if transfer.exchange is not None:
        return "the transfer is an exchange: the payee paid for it"
    return "" if transfer.unique else "the transfer is not UNIQUE"


def ledger_of(receipt: SignedReceipt) -> LedgerId:
    """Returns the ledger that a receipt claims to be of.

    Raises:
        ProofError: It names none.
    """
    try:
        return receipt.header.ledger_id
    except LedgerError as error:
        raise ProofError(f"the leaf has no header: {error}") from error


def _record(receipt: SignedReceipt) -> Record | Raw:
    try:
        return decode(receipt.record)
    except LedgerError as error:
        raise ProofError(f"record {receipt.sequence} cannot be read: {error}") from error


def _charged(receipt: SignedReceipt, capture: Capture) -> Half:
    """The payer's half.

    A capture that repeats an earlier one succeeds too. Only the one that ended the hold has an
    effect, and only the effect names the accounts.
    """
    if not receipt.outcome.is_ok:
        raise ProofError(f"the capture was refused: {receipt.outcome.code.name}")
    if not capture.final:
        raise ProofError("the capture is not FINAL")
    for effect in receipt.decoded_effects():
        if effect.origin == capture.hold and effect.cause in (Cause.CAPTURE, Cause.RELEASE):
            moved = effect.debit_account, effect.credit_account, capture.amount
            return Half(ledger_of(receipt), receipt.sequence, receipt.timestamp_ns, *moved)
    raise ProofError("the capture's receipt shows no charge: it may repeat an earlier capture")
