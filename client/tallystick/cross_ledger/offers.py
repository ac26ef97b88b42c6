"""What an agent asks for a payment to another ledger, signed by its key on the payer's ledger.

An offer binds nobody on the ledger. The payer reserves its price, and the agent pays or gives the
money back. The signature lets the payer take offers over a connection that it does not trust.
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
from tallystick_ledger.limits import HASH_BYTES, ID_BYTES, MAX_AMOUNT, MAX_U32, MAX_U64
from tallystick_ledger.signing.keys import SigningKey

FORMAT: Final = "tallystick/route-offers/v1"
MAX_DELIVERED: Final = (1 << 96) - 1  # what a destination has room for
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
}


@dataclass(frozen=True, slots=True)
class RouteOffer:
    """The terms of one route. Amounts are in the smallest steps of their units.

    Attributes:
        from_ledger: The payer's ledger.
        agent_account: The agent's account on it, for which the payer reserves.
        from_unit: The unit of that account.
        to_ledger: The payee's ledger.
        to_unit: The unit that the payee gets.
        pays: So many steps of `from_unit` buy `gets` steps of `to_unit`.
        gets: See `pays`.
        fee: For each payment, in `from_unit`.
        fee_ppm: A further fee, in millionths of the converted amount.
        least: The smallest payment, in `to_unit`.
        most: The largest.
        margin_s: The agent begins a payment only while its hold lives at least so much longer.
        arrival_ms: How long it usually takes until the payee has the money.
        valid_until_ns: When the offer ends, in nanoseconds since 1970.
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

    def __post_init__(self) -> None:
        """Raises InvalidArgument for a value out of range."""
        build(self._check)

    def converted(self, amount: int) -> int:
        """Returns what `amount` for the payee costs before fees, rounded up."""
        return -(-amount * self.pays // self.gets)

    def fee_of(self, amount: int) -> int:
        """Returns both fees for a payment that gives the payee `amount`, rounded up."""
        return self.fee - (-self.converted(amount) * self.fee_ppm // _MILLION)

    def price(self, amount: int) -> int:
        """Returns all that the payer pays so that the payee gets `amount`."""
        return self.converted(amount) + self.fee_of(amount)

    def amount_for(self, price: int) -> int:
        """Returns the most that the payee can get for this price; looks at no `least` or `most`."""
        converted = max(0, price - self.fee) * _MILLION // (_MILLION + self.fee_ppm)
        return converted * self.gets // self.pays

    def _check(self) -> None:
        for name, length in _LENGTHS.items():
            require_length(name, getattr(self, name), length)
        for name, (least, most) in _RANGES.items():
            require_uint(name, getattr(self, name), most, least)
        if self.least > self.most:
            raise FieldError(f"least is {self.least}, more than most")


def sign_offers(offers: Iterable[RouteOffer], key: SigningKey) -> str:
    """Returns the text that an agent serves.

    Raises:
        InvalidArgument: There are more than `limits.MAX_ROUTE_OFFERS`.
    """
    listed = [
        {name: value.hex() if name in _LENGTHS else value for name, value in asdict(each).items()}
        for each in offers
    ]
    if len(listed) > limits.MAX_ROUTE_OFFERS:
        raise InvalidArgument(f"One text has at most {limits.MAX_ROUTE_OFFERS} offers.")
    return signed_json.sign_text(FORMAT, {"offers": listed}, key)


def read_offers(text: str, public_key: bytes) -> list[RouteOffer]:
    """Reads the text of `sign_offers`. The caller checks ledgers, account, units and validity.

    Raises:
        InvalidArgument: It is no such text, or this key did not sign it.
    """
    try:
        if len(text) > limits.MAX_OFFERS_BYTES:
            raise FieldError(f"it has more than {limits.MAX_OFFERS_BYTES:,} characters")
        content = signed_json.parse_text(FORMAT, text, ("offers",))
        signed_json.require_signature(content, public_key)
        listed = content["offers"]
        if not isinstance(listed, list) or len(listed) > limits.MAX_ROUTE_OFFERS:
            raise FieldError(f"offers must be a list of at most {limits.MAX_ROUTE_OFFERS}")
        return [_offer(each) for each in listed]
    except LedgerError as error:
        raise InvalidArgument(f"This is no list of offers: {error}.") from error


def _offer(value: object) -> RouteOffer:
    content = signed_json.object_of("an offer", value, [each.name for each in fields(RouteOffer)])
    for name, length in _LENGTHS.items():
        content[name] = signed_json.bytes_of(name, content[name], length)
    return RouteOffer(**content)
