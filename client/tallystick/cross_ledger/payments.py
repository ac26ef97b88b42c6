"""Routes and results of cross-ledger payments.

Prices and fees are in the payer's minor units, and amounts are in the payee's.
"""

from dataclasses import dataclass, field

from tallystick.building.references import Reference
from tallystick.cross_ledger.route_offers import RouteOffer
from tallystick.errors import ReferenceConflict, ReferenceUsed
from tallystick.errors.refusals import unsent_receipt
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, HoldId, SequenceNumber, TimestampNs
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Destination


@dataclass(frozen=True, slots=True)
class Route:
    """A relayer's terms for one payment to a payee on another ledger.

    Attributes:
        agent: The relayer's name in the address book.
        payee: The payee's name in the address book.
        amount: The amount that the payee receives.
        held_s: How long the funds stay on hold if the relayer does nothing.
        offer: The relayer's offer.
    """

    agent: str
    payee: str
    amount: int
    held_s: float
    offer: RouteOffer = field(repr=False)

    @property
    def price(self) -> int:
        """The total price including the fee, in the payer's minor units."""
        return self.offer.price(self.amount)

    @property
    def fee(self) -> int:
        """The relayer's fee, in the payer's minor units."""
        return self.offer.fee_of(self.amount)

    @property
    def rate(self) -> tuple[int, int]:
        """The exchange rate, as `(payer's minor units, payee's minor units)`."""
        return self.offer.pays, self.offer.gets

    @property
    def arrival_ms(self) -> int:
        return self.offer.arrival_ms


@dataclass(frozen=True, slots=True)
class BegunPayment:
    """A cross-ledger payment whose hold has been placed.

    Pass it to `client.bridges.outcome` to wait for the result.

    Attributes:
        hold: The ID of the payment's hold.
        account: The debited account.
        agent_account: The relayer's account on the payer's ledger.
        destination: The payee and the amount that it receives.
        price: The amount reserved.
        sequence: The sequence number of the RESERVE record.
        timestamp_ns: The timestamp of the RESERVE record.
        expires_at_ns: When the funds are returned if the relayer does nothing.
        route: The chosen route, or None if the payment was found in the account's history.
    """

    hold: HoldId
    account: AccountId
    agent_account: AccountId
    destination: Destination
    price: int
    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    expires_at_ns: TimestampNs
    route: Route | None = None


@dataclass(frozen=True, slots=True)
class BridgedPayment:
    """A completed cross-ledger payment, with signed receipts from both ledgers.

    Both receipts have been verified, and checked against each other.

    Attributes:
        hold: The ID of the payment's hold.
        amount: The amount that the payee received.
        price: The amount that the payer paid, including the fee.
        fee: The relayer's fee, or None if the payment was found in the account's history.
        sequence: The sequence number of the RESERVE record.
        capture: The receipt of the capture on the payer's ledger.
        transfer: The receipt of the transfer on the payee's ledger.
    """

    hold: HoldId
    amount: int
    price: int
    fee: int | None
    sequence: SequenceNumber
    capture: SignedReceipt = field(repr=False)
    transfer: SignedReceipt = field(repr=False)


def key_conflict(
    key: Reference, first: BegunPayment | None, refused: ReferenceUsed | None = None
) -> ReferenceConflict:
    """Returns the error for a payment whose idempotency key belongs to a different request.

    `first` is that request, if it is a cross-ledger payment. `refused` is the ledger's refusal, if
    the conflict was not found before anything was sent.
    """
    receipt = unsent_receipt(Code.REFERENCE_USED) if refused is None else refused.receipt
    error = ReferenceConflict(Code.REFERENCE_USED, 0, 0, receipt)
    error.original = None if refused is None else refused.original
    use = "a different request"
    if first is not None:
        use = f"a different payee or amount, in the payment with hold {first.hold.hex()}"
    error.say(f"The idempotency key {key!s} was already used for {use}.", is_alone=True)
    error.advice = "Check that request's outcome. Use a new key only for a separate payment."
    return error
