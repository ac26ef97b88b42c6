"""The errors of payments to other ledgers."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from tallystick.errors.base import TallystickError
from tallystick_ledger.ids import AccountId, HoldId

if TYPE_CHECKING:  # `tallystick --help` loads the errors, and stays quick
    from tallystick_ledger.proofs.receipts import SignedReceipt
    from tallystick_ledger.records import ReturnReason


class NoRoute(TallystickError):  # noqa: N818 - says what happened
    """No agent offers this payment on terms that the caller accepts; nothing was reserved.

    Attributes:
        reasons: Why not, for each agent by its name.
    """

    code = "NO_ROUTE"
    summary = "This payment is not possible at the moment."
    retryable = True
    default_advice = "Try again later, or introduce another agent: tallystick introduce FILE."

    def __init__(self, payee: str, reasons: Mapping[str, str]) -> None:
        why = "; ".join(f"{agent} {reason}" for agent, reason in reasons.items())
        super().__init__(f"No route to {payee}: {why or 'the address book has no agent'}.")
        self.reasons = dict(reasons)


class ReferenceTaken(TallystickError):  # noqa: N818 - says what happened
    """The UNIQUE reference was used for something other than this payment; nothing was reserved."""

    code = "REFERENCE_TAKEN"
    default_advice = "Give each payment a reference of its own."


class PaymentError(TallystickError):
    """Money was reserved for a payment to another ledger, and nothing proves that it arrived.

    Attributes:
        hold: The payment's hold; `client.bridges.outcome(error.hold, error.account)` asks again.
        account: The account that pays.
    """

    def __init__(self, message: str, hold: HoldId, account: AccountId) -> None:
        super().__init__(message)
        self.hold = hold
        self.account = account


class PaymentReturned(PaymentError):  # noqa: N818 - says what happened
    """The agent gave the money back, fee included.

    Attributes:
        reason: What the agent says; a plain number if this version does not know it.
    """

    code = "PAYMENT_RETURNED"
    summary = "The payment was given back."
    default_advice = "Nothing was charged. To try again, use a new reference."
    reason: "ReturnReason | int" = 0


class PaymentExpired(PaymentReturned):
    """The hold expired, and the money is back. An agent that paid the payee has lost its own."""

    code = "PAYMENT_EXPIRED"
    default_advice = "Ask the payee whether it was paid, before you pay with a new reference."


class PaymentUnderWay(PaymentError):  # noqa: N818 - says what happened
    """The money is on hold, as far as the client knows; the agent may still pay."""

    code = "PAYMENT_UNDER_WAY"
    summary = "The payment is under way."
    retryable = True
    default_advice = "Do not pay again. Call bridges.outcome() with the hold later."


class PaymentUnproved(PaymentError):  # noqa: N818 - says what happened
    """The agent has taken the money, but the two receipts that prove the payment are not at hand.

    Attributes:
        capture: The receipt of the charge, with what the agent claims; None if no node gave it.
    """

    code = "PAYMENT_UNPROVED"
    summary = "The payment was charged, but its arrival is not proved yet."
    retryable = True
    default_advice = "Do not pay again. Call bridges.outcome() later, or ask the payee."
    capture: "SignedReceipt | None" = None
