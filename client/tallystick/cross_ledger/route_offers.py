"""Route offers: the signed rates and fees that a relayer publishes.

The ledger does not enforce an offer: the payer reserves the price, and the relayer either pays or
releases the hold. Offers are signed with the relayer's key on the payer's ledger, so they can be
fetched over an untrusted connection.
"""

from collections.abc import Iterable
from dataclasses import asdict, dataclass, fields
from typing import Final

from tallystick import limits
from tallystick.building.draft import build
from tallystick.cross_ledger import signed_json
from tallystick.errors import InvalidArgument
from tallystick_ledger.errors import FieldError, LedgerError
from tallystick_ledger.ids import AccountId, LedgerId, UnitId, require_length, require_uint
from tallystick_ledger.limits import (
    HASH_BYTES,
    ID_BYTES,
    MAX_AMOUNT,
    MAX_U32,
    MAX_U64,
    MAX_UNIT_EXPONENT,
)
from tallystick_ledger.records.unit import encode_symbol
from tallystick_ledger.signing.keys import SigningKey

FORMAT: Final = "tallystick/route-offers/v2"
MAX_DELIVERED: Final = (1 << 96) - 1  # the largest amount that fits in a destination
_MILLION: Final = 1_000_000
_LENGTHS: Final = {
    "from_ledger": HASH_BYTES,
    "agent_account": ID_BYTES,
    "from_unit": ID_BYTES,
    "to_ledger": HASH_BYTES,
    "to_unit": ID_BYTES,
}
_RANGES: Final = {
    "pays": (1, MAX_AMOUNT),
    "gets": (1, MAX_AMOUNT),
    "fee": (0, MAX_AMOUNT),
    "fee_ppm": (0, _MILLION),
    "least": (1, MAX_DELIVERED),
    "most": (1, MAX_DELIVERED),
    "margin_s": (0, MAX_U32),
    "arrival_ms": (0, MAX_U32),
    "valid_until_ns": (0, MAX_U64),
    "to_exponent": (0, MAX_UNIT_EXPONENT),
}


@dataclass(frozen=True, slots=True)
class RouteOffer:
    """A relayer's rate, fees and limits for payments from one ledger to another.

    All amounts are in minor units.

    Attributes:
        from_ledger: The payer's ledger.
        agent_account: The relayer's account on the payer's ledger, which the hold pays.
        from_unit: The unit that the payer pays in.
        to_ledger: The payee's ledger.
        to_unit: The unit that the payee receives.
        pays: The amount of `from_unit` that buys `gets` of `to_unit`.
        gets: The amount of `to_unit` that `pays` buys.
        fee: The fixed fee per payment, in `from_unit`.
        fee_ppm: An additional fee, in parts per million of the converted amount.
        least: The minimum payment, in `to_unit`.
        most: The maximum payment, in `to_unit`.
        margin_s: The minimum remaining hold lifetime for the relayer to start a payment.
        arrival_ms: The typical time until the payee receives the funds.
        valid_until_ns: When the offer expires, in Unix nanoseconds.
        to_symbol: The symbol of `to_unit`, which the relayer has read from the payee's ledger.
        to_exponent: That unit's number of decimal places.
    """

    from_ledger: LedgerId
    agent_account: AccountId
    from_unit: UnitId
    to_ledger: LedgerId
    to_unit: UnitId
    pays: int
    gets: int
    fee: int
    fee_ppm: int
    least: int
    most: int
    margin_s: int
    arrival_ms: int
    valid_until_ns: int
    to_symbol: str
    to_exponent: int

    def __post_init__(self) -> None:
        build(self._check)

    def converted(self, amount: int) -> int:
        """Converts `amount` from the payee's unit to the payer's, rounding up."""
        return -(-amount * self.pays // self.gets)

    def fee_of(self, amount: int) -> int:
        """Returns the total fee for delivering `amount`, rounded up."""
        return self.fee - (-self.converted(amount) * self.fee_ppm // _MILLION)

    def price(self, amount: int) -> int:
        """Returns the total price of delivering `amount`, including the fee."""
        return self.converted(amount) + self.fee_of(amount)

    def amount_for(self, price: int) -> int:
        """Returns the largest amount that can be delivered for `price`, ignoring the offer's
        minimum and maximum.
        """
        converted = max(0, price - self.fee) * _MILLION // (_MILLION + self.fee_ppm)
        return converted * self.gets // self.pays

    def _check(self) -> None:
        for name, length in _LENGTHS.items():
            require_length(name, getattr(self, name), length)
        for name, (least, most) in _RANGES.items():
            require_uint(name, getattr(self, name), most, least)
        encode_symbol(self.to_symbol)
        if self.least > self.most:
            raise FieldError(
                f"the offer's minimum amount `least` ({self.least}) is greater than its maximum "
                "`most`"
            )


def sign_offers(offers: Iterable[RouteOffer], key: SigningKey) -> str:
    """Signs route offers and returns them as JSON text.

    Raises:
        InvalidArgument: There are more than `limits.MAX_ROUTE_OFFERS` offers.
    """
    listed = [
        {name: value.hex() if name in _LENGTHS else value for name, value in asdict(each).items()}
        for each in offers
    ]
    if len(listed) > limits.MAX_ROUTE_OFFERS:
        raise InvalidArgument(f"Too many offers. The limit is {limits.MAX_ROUTE_OFFERS}.")
    return signed_json.sign_text(FORMAT, {"offers": listed}, key)


def read_offers(text: str, public_key: bytes) -> list[RouteOffer]:
    """Parses route offers and verifies that `public_key` signed them.

    The caller must check the ledgers, account, units and expiry.

    Raises:
        InvalidArgument: The text is malformed, or was not signed by this key.
    """
    try:
        if len(text) > limits.MAX_OFFERS_BYTES:
            raise FieldError(f"the list is longer than {limits.MAX_OFFERS_BYTES:,} characters")
        content = signed_json.parse_text(FORMAT, text, ("offers",))
        signed_json.require_signature(content, public_key)
        listed = content["offers"]
        if not isinstance(listed, list) or len(listed) > limits.MAX_ROUTE_OFFERS:
            raise FieldError(f"offers must be a list of at most {limits.MAX_ROUTE_OFFERS} items")
        return [_parse_offer(each) for each in listed]
    except LedgerError as error:
        raise InvalidArgument(f"Invalid list of offers: {error}.") from error


def _parse_offer(value: object) -> RouteOffer:
    content = signed_json.require_object(
        "an offer", value, [each.name for each in fields(RouteOffer)]
    )
    for name, length in _LENGTHS.items():
        content[name] = signed_json.decode_hex(name, content[name], length)
    return RouteOffer(**content)
