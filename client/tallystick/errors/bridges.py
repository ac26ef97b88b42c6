"""Errors of cross-ledger payments."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from tallystick.errors.base import TallystickError
from tallystick_ledger.ids import AccountId, HoldId

if TYPE_CHECKING:  # keeps `tallystick --help`, which imports this module, fast
    from tallystick_ledger.proofs.receipts import SignedReceipt
    from tallystick_ledger.records import ReturnReason


class NoRoute(TallystickError):  # noqa: N818 - a public name
    """No relayer offers an acceptable route to the payee. Nothing was reserved.

    Attributes:
        reasons: The reason for each relayer, by name.
    """

    code = "NO_ROUTE"
    summary = "This payment is not possible at the moment."
    retryable = True
    default_advice = "Try again later, or add another relayer: tallystick introduce FILE."

    def __init__(self, payee: str, reasons: Mapping[str, str]) -> None:
        why = "; ".join(f"{agent} {reason}" for agent, reason in reasons.items())
        super().__init__(f"No route to {payee}: {why or 'the address book has no relayer'}.")
        self.reasons = dict(reasons)


class PaymentError(TallystickError):
    """Base class for errors in which a cross-ledger payment's funds were reserved but delivery is
    not proven.

    Attributes:
        hold: The payment's hold. Check again with `client.bridges.outcome(error.hold,
            error.account)`.
        account: The debited account.
    """

    def __init__(self, message: str, hold: HoldId, account: AccountId) -> None:
        super().__init__(message)
        self.hold = hold
        self.account = account


class PaymentReturned(PaymentError):  # noqa: N818 - a public name
    """The relayer released the hold, returning the funds and the fee to the payer.

    Attributes:
        reason: The relayer's reason, as a plain int if this SDK version does not recognize it.
    """

    code = "PAYMENT_RETURNED"
    summary = "The payment was returned."
    default_advice = "Nothing was charged. To try again, use a new reference."
    reason: "ReturnReason | int" = 0


class PaymentExpired(PaymentReturned):
    """The payment's hold expired, and the funds were returned to the payer.

    If the relayer did pay the payee, the relayer bears the loss.
    """

    code = "PAYMENT_EXPIRED"
    default_advice = "Ask the payee whether it was paid before retrying with a new reference."


class PaymentUnderWay(PaymentError):  # noqa: N818 - a public name
    """The cross-ledger payment appears to be pending, and the relayer may still pay."""

    code = "PAYMENT_UNDER_WAY"
    summary = "The payment is in progress."
    retryable = True
    default_advice = "Do not pay again. Call bridges.outcome() with the hold later."


class PaymentUnproved(PaymentError):  # noqa: N818 - a public name
    """The relayer captured the hold, but there is no proof that the payee was paid.

    Attributes:
        capture: The receipt of the capture, with the relayer's claim of delivery. None if no node
            provided it.
    """

    code = "PAYMENT_UNPROVED"
    summary = "The payment was charged, but its delivery is not confirmed yet."
    retryable = True
    default_advice = "Do not pay again. Call bridges.outcome() later, or ask the payee."
    capture: "SignedReceipt | None" = None
