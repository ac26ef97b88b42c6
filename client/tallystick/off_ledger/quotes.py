"""Quotes: prices that a provider signs for one customer, off the ledger.

    quote = make_quote(provider, client.ledger_id, alice, unit, lines, cap=9_000, valid_for_s=3_600)
    text = quote.hex()                          # send it to the beneficiary
    quote = Quote.from_hex(text)                # the beneficiary
    quote.verify()                              # before relying on it
    client.holds.reserve(mine, theirs, 500, terms=quote.terms(model), quote=quote)
    price = quote.price(model, usage)
    client.payments.meter(mine, theirs, price, model=model, usage=usage, quote=quote)

A quote guarantees its prices until it expires or reaches its cap, even if the provider's rate cards
change. The encoding is 208 bytes plus 80 per line (format.md section 14).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from tallystick.building.draft import build, require_amount
from tallystick.environment import MACHINE, Environment
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger import signed_offer
from tallystick.off_ledger.signed_offer import SignedOffer, end_of
from tallystick_ledger import limits, pricing
from tallystick_ledger.ids import NO_ID, CardId, LedgerId, NameId, PrincipalId, TimestampNs, UnitId
from tallystick_ledger.records import CardTerms, Overrun, QuoteLine, ServedUsage, SignedQuote
from tallystick_ledger.records.pricing_terms import UNSTATED
from tallystick_ledger.signing.keys import SigningKey

MAGIC: Final = b"TSQ1"
FORMAT_VERSION: Final = signed_offer.FORMAT_VERSION


@dataclass(frozen=True, slots=True)
class Quote(SignedOffer[SignedQuote]):
    """Prices that a provider has signed for one principal.

    The constructor validates the fields, but not the signature.

    Attributes:
        ledger_id: The 32-byte ID of the ledger that the quote is valid on.
        signed: The signed content that records embed: key, beneficiary, unit, cap, expiry and
            lines.
    """

    _MAGIC = MAGIC
    _NAME = "a quote"
    _SIGNED = SignedQuote

    def terms(
        self,
        model: NameId,
        *,
        tiers: Iterable[NameId] = (),
        regions: Iterable[NameId] = (),
        end_user: bytes = NO_ID,
        overrun: Overrun = UNSTATED,
        debt_limit: int = 0,
    ) -> CardTerms:
        """Returns the terms for a hold that is priced by this quote.

        See `CardTerms` for the arguments. The quote's cap must also cover the debt limit.

        Raises:
            InvalidArgument: There are too many tiers or regions, or a debt limit without DEBT.
        """
        permitted = tuple(sorted(tiers)), tuple(sorted(regions))
        no_card = CardId(NO_ID)
        beyond = require_amount(debt_limit)
        return build(CardTerms, no_card, model, *permitted, end_user, overrun, beyond, self.id)

    def price(self, model: NameId, usage: ServedUsage) -> int:
        """Returns the price of `usage` under this quote, in minor units.

        The result matches the ledger's own calculation.

        Raises:
            InvalidArgument: The quote has no price for this usage.
        """
        served = pricing.Served(model, usage.tier, usage.region, 0)
        try:
            return pricing.price(self.signed.lines, (), dict(usage.lines), served)
        except pricing.UnpricedError as error:
            raise InvalidArgument(f"The quote has no price for this usage: {error}.") from error

    @classmethod
    def _has_size(cls, size: int) -> bool:
        count, odd = divmod(size - limits.QUOTE_BYTES, limits.QUOTE_LINE_BYTES)
        return not odd and 1 <= count <= limits.MAX_QUOTE_LINES


def make_quote(
    provider: Signer | SigningKey,
    ledger_id: LedgerId,
    beneficiary: PrincipalId,
    unit: UnitId,
    lines: Iterable[QuoteLine],
    *,
    cap: int,
    valid_for_s: float | None = None,
    not_after_ns: TimestampNs | None = None,
    environment: Environment = MACHINE,
) -> Quote:
    """Creates and signs a price quote offline.

    Args:
        provider: The provider's PRICE or OWNER key.
        ledger_id: The ledger that the quote is valid on.
        beneficiary: The only principal that may redeem the quote.
        unit: The unit of the prices.
        lines: The price lines, at most 16.
        cap: The maximum total that the quote covers, in minor units.
        valid_for_s: The quote's lifetime in seconds, at most 400 days.
        not_after_ns: The expiry in Unix nanoseconds. Overrides `valid_for_s`.
        environment: The clock and source of randomness.

    Raises:
        InvalidArgument: A value is invalid, or no expiry was given.
        TypeError: `cap` is not an int.
    """
    until_ns = end_of(valid_for_s, not_after_ns, environment)
    ordered = tuple(sorted(lines, key=lambda line: line.place))
    nonce = environment.random_bytes(limits.NONCE_BYTES)
    terms = (beneficiary, unit, require_amount(cap), until_ns, nonce, ordered)
    return Quote._sign(provider, ledger_id, *terms)  # noqa: SLF001 - its maker
