"""Lets callers without an API key pay for each call with the x402 protocol.

    caller ──request──▶ gateway                   402, with an offer
           ──request, signed RESERVE──▶ gateway ──RESERVE──▶ ledger
           ◀──response──                gateway ──CAPTURE──▶ ledger

A caller that names its principal gets the route's prices in a quote. Others get those of the
published rate card.

No state is kept between the two requests: the second is priced again, and its payment must match.
An offer names one provider's account at this gateway, so a payment is valid only there. A claim in
the database and `Holds.accept` ensure that it is used once.
"""

import re
import time
from dataclasses import dataclass
from typing import Final

from tallystick import (
    AccountId,
    InvalidArgument,
    LedgerId,
    PrincipalId,
    UnitId,
    X402Offer,
    X402Payment,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.errors import ApiError, PaymentRefused

ANONYMOUS: Final = PrincipalId(bytes(16))
_NS_PER_S: Final = 1_000_000_000
# SDKs insist on an API key, so callers send `X402Scheme.api_key` in its place.
_PLACEHOLDER: Final = re.compile("(?:x402(?:-([0-9a-f]{32}))?)?", re.IGNORECASE)


def claimed_principal(api_key: str) -> PrincipalId | None:
    """Returns the principal named in an x402 caller's placeholder API key, or `ANONYMOUS` if it
    names none. Returns None for a real API key.
    """
    found = _PLACEHOLDER.fullmatch(api_key)
    if found is None:
        return None
    return PrincipalId(bytes.fromhex(found[1])) if found[1] else ANONYMOUS


@dataclass(frozen=True, slots=True)
class X402:
    """Creates x402 offers that pay into a provider's account, and checks payments against those
    offers.
    """

    ledger_id: LedgerId
    unit: UnitId

    def offer(self, account: AccountId, pricing: Pricing, amount: int) -> dict[str, object]:
        """Returns the x402 offer, as an entry of a 402 response's `accepts` list, for a call that
        costs at most `amount`.
        """
        life_s = int(limits.HOLD_LIFE_S)
        offer = X402Offer(self.unit, account, amount, life_s, pricing.terms, pricing.quote)
        return offer.requirements(self.ledger_id)

    def parse(self, header: str) -> X402Payment:
        """Parses an x402 PAYMENT-SIGNATURE header, and verifies its signature.

        Raises:
            ApiError: It is invalid.
        """
        try:
            return X402Payment.read(header, self.ledger_id)
        except InvalidArgument as error:
            raise ApiError(400, "invalid_payment", error.message) from error

    def check(self, payment: X402Payment, pricing: Pricing, amount: int) -> None:
        """Checks that a payment matches the offer.

        Raises:
            PaymentRefused: It does not.
        """
        reserve, now_ns = payment.reserve, time.time_ns()
        min_life_ns = int(limits.HOLD_LIFE_S) * _NS_PER_S // 2
        problems = {
            "does not match the offer's prices or tiers": reserve.terms != pricing.terms,
            "is too small": reserve.maximum < amount,
            "has expired": payment.valid_until_ns <= now_ns,
            "expires too soon": reserve.expires_at_ns < now_ns + min_life_ns,
        }
        for problem, applies in problems.items():
            if applies:
                raise PaymentRefused(f"The payment {problem}.")
