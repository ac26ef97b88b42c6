"""The wording of the problems that late captures leave after an outage."""

from typing import Final

from tallystick_gateway.problems.wording import Wording

_WAIVE: Final = "tallystick claim waive %(claim)s -k %(owner)s"

WAIVER_REFUSED: Final = Wording(
    "The calls of %(customer)s are refused because of a claim of %(amount)s, which its grants "
    "would have paid. The ledger has refused the gateway's waiver: %(reason)s.",
    "Waive it with your OWNER key (in a shop, bring back `keys/`):",
    _WAIVE,
)
CLAIM_OPEN: Final = Wording(
    "The calls of %(customer)s are refused because of a claim of %(amount)s, which the gateway "
    "does not pay for it.",
    "A customer with its own key pays with `tallystick claim pay %(claim)s`. Or waive the "
    "claim with your OWNER key (in a shop, bring back `keys/`):",
    _WAIVE,
)
PROVIDER_CLAIM_OPEN: Final = Wording(
    "The calls of %(customer)s to %(provider)s are refused because of a claim of %(amount)s, "
    "which the gateway does not pay for it.",
    "A customer with its own key pays with `tallystick claim pay %(claim)s`. Otherwise ask the "
    "provider to run:",
    "tallystick claim waive %(claim)s",
)
CLAIM_AWAITS_FUNDS: Final = Wording(
    "After an outage, %(customer)s owes %(provider)s %(amount)s for a call, and gets no calls "
    "there until that is paid.",
    "The gateway pays the claim once the customer has the funds. The provider can instead run "
    "`tallystick claim waive %(claim)s`.",
    is_dismissible=True,
)
CLAIMS_LEFT_OUT: Final = Wording(
    "This list leaves out further open claims: %(count)s, for %(amount)s in all.",
    "They appear as the listed claims end. To list all of them, run:",
    "tallystick claim list -k %(file)s",
)
PROVIDER_CLAIMS_LEFT_OUT: Final = Wording(
    "This list leaves out further open claims of %(provider)s: %(count)s, for %(amount)s in all.",
    "They appear as the listed claims end. Each customer's page in the console has its claims. "
    "To list all of them, ask the provider to run:",
    "tallystick claim list",
)
REFUND_REFUSED: Final = Wording(
    "After an outage, %(customer)s has paid %(amount)s that its grants would have paid. The "
    "ledger has refused the gateway's refund: %(reason)s.",
    "Make sure that your account has the amount, and refund it with your OWNER key (in a shop, "
    "bring back `keys/`):",
    "tallystick refund %(receipt)s %(amount)s -k %(owner)s",
    is_dismissible=True,
)
