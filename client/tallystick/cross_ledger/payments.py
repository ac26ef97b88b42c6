"""A payment to another ledger: as an agent offers it, while it is under way, and when it is paid.

Prices and fees are in the smallest steps of the payer's unit, amounts in those of the payee's.
"""

from dataclasses import dataclass, field

from tallystick.cross_ledger.offers import RouteOffer
from tallystick.errors import ReferenceTaken
from tallystick_ledger.ids import AccountId, HoldId, SequenceNumber, TimestampNs
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Destination


@dataclass(frozen=True, slots=True)
class Route:
    """What one agent asks for one payment.

    Attributes:
        agent: Its name in the address book.
        payee: The payee's name there.
        amount: What the payee gets.
        held_s: For how long the money stays on hold if the agent does nothing.
        offer: The agent's terms.
    """

    agent: str
    payee: str
    amount: int
    held_s: float
    offer: RouteOffer = field(repr=False)

    @property
    def price(self) -> int:
        """All that the payer pays, the fee included."""
        return self.offer.price(self.amount)

    @property
    def fee(self) -> int:
        """The part of the price that is the agent's fee."""
        return self.offer.fee_of(self.amount)

    @property
    def rate(self) -> tuple[int, int]:
        """So many steps of the payer's unit buy so many of the payee's."""
        return self.offer.pays, self.offer.gets

    @property
    def arrival_ms(self) -> int:
        """How long it usually takes until the payee has the money, as the agent says."""
        return self.offer.arrival_ms


@dataclass(frozen=True, slots=True)
class BegunPayment:
    """A payment for which money was reserved; `client.bridges.outcome` says how it ends.

    Attributes:
        hold: The id of its hold.
        account: The account that pays.
        agent_account: The agent's account on the same ledger.
        destination: The payee, and what it gets.
        price: What was reserved.
        sequence: Sequence number of the RESERVE.
        timestamp_ns: Its time.
        expires_at_ns: When the money comes back if the agent does nothing.
        route: None if an earlier call began the payment, and this one found it in the history.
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

    def taking(self, reference: int | str) -> ReferenceTaken:
        """Returns the error for another payment that wants this one's reference."""
        return ReferenceTaken(
            f"Reference {reference} was used for another payee or amount, in the payment of hold "
            f"{self.hold.hex()}.",
            advice="Look at its outcome first. Only if you mean another one, use a new reference.",
        )


@dataclass(frozen=True, slots=True)
class BridgedPayment:
    """A payment that has arrived. Both receipts were verified, and that they are a pair.

    Attributes:
        hold: The id of its hold.
        amount: What the payee got.
        price: What the payer paid, the fee included.
        fee: The agent's fee; None for a payment from the history, which has only the price.
        sequence: Sequence number of the RESERVE.
        capture: The receipt of the charge, on the payer's ledger.
        transfer: The receipt of the transfer to the payee, on the payee's ledger.
    """

    hold: HoldId
    amount: int
    price: int
    fee: int | None
    sequence: SequenceNumber
    capture: SignedReceipt = field(repr=False)
    transfer: SignedReceipt = field(repr=False)
