"""The wording of the problems that Stripe's events leave."""

from typing import Final

from tallystick_gateway.problems.wording import Wording

REFUND_NOT_COVERED: Final = Wording(
    "%(customer)s is paused: its payment %(id)s was refunded or disputed, and %(amount)s of that "
    "credit could not be taken back.",
    "Collect or waive that amount. Then resume the customer:",
    "tallystick gateway customer resume %(customer)s",
    is_dismissible=True,
)
REFUND_NEEDS_REVIEW: Final = Wording(
    "A refund or dispute of payment %(id)s has changed, but the credit of %(customer)s has not. "
    "You may have corrected it by hand. Up to %(amount)s are concerned (%(step)s).",
    "Compare the payment at Stripe with the customer's page. Add or take back what is missing.",
    is_dismissible=True,
)
STRIPE_EVENT_UNREADABLE: Final = Wording(
    "Stripe has signed the event %(id)s, which the gateway cannot read. It may be a payment.",
    "In Stripe's Dashboard, make the webhook send snapshot events, not thin ones. If the event was "
    "a payment, credit it by hand.",
    is_dismissible=True,
)
