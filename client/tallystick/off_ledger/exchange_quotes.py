"""Exchange quotes: a maker's signed offer to exchange one unit for another.

    quote = make_exchange_quote(
        maker, client.ledger_id, stock, till, 100, 3, cap=50_000, valid_for_s=60
    )
    text = quote.hex()                          # send it to the taker
    quote = ExchangeQuote.from_hex(text)        # the taker
    quote.verify()                              # before relying on it
    # pays 30, gets quote.output_of(30) = 1,000
    client.payments.exchange(mine, wallet, 30, quote=quote)

One record makes both payments, so both happen or neither. A quote can be used many times, up to its
cap. To withdraw it, revoke the key that signed it. It has 256 bytes, see format.md section 15.
"""

from dataclasses import dataclass
from typing import Final

from tallystick.building.draft import require_amount
from tallystick.environment import MACHINE, Environment
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger import signed_offer
from tallystick.off_ledger.signed_offer import SignedOffer, end_of
from tallystick_ledger import limits
from tallystick_ledger.ids import NO_ID, AccountId, LedgerId, PrincipalId, TimestampNs
from tallystick_ledger.records import SignedExchange
from tallystick_ledger.signing.keys import SigningKey

MAGIC: Final = b"TSX1"
FORMAT_VERSION: Final = signed_offer.FORMAT_VERSION
_ANYONE: Final = PrincipalId(NO_ID)


@dataclass(frozen=True, slots=True)
class ExchangeQuote(SignedOffer[SignedExchange]):
    """A signed exchange quote. The constructor checks the values, but not the signature.

    Attributes:
        ledger_id: The ledger that it is for, 32 bytes.
        signed: The signed part, which records include: key, accounts, taker, amounts, end.
    """

    _MAGIC = MAGIC
    _NAME = "an exchange quote"
    _SIGNED = SignedExchange

    def output_of(self, amount: int) -> int:
        """Returns what the maker pays for an amount, rounded down as the ledger does.

        Raises:
            InvalidArgument: The maker would pay nothing.
        """
        output = self.signed.output_of(require_amount(amount))
        if output == 0:
            raise InvalidArgument("The amount is so small that the quote gives nothing for it.")
        return output

    @classmethod
    def _has_size(cls, size: int) -> bool:
        return size == limits.EXCHANGE_BYTES


def make_exchange_quote(
    maker: Signer | SigningKey,
    ledger_id: LedgerId,
    give_account: AccountId,
    take_account: AccountId,
    give: int,
    take: int,
    *,
    cap: int,
    taker: PrincipalId = _ANYONE,
    valid_for_s: float | None = None,
    not_after_ns: TimestampNs | None = None,
    environment: Environment = MACHINE,
) -> ExchangeQuote:
    """Signs an exchange quote: `give` for each `take`. Nothing is sent.

    Args:
        maker: A SPEND or OWNER key of the maker. What is given counts against its limits.
        ledger_id: The ledger that it is for.
        give_account: The maker's account that pays.
        take_account: The maker's account that is paid, of another unit.
        give: In the smallest step of the unit that is given.
        take: In the smallest step of the unit that is taken.
        cap: The most that is given in total.
        taker: The only principal that may use it; zero for anyone who has it.
        valid_for_s: How long it can be used, in seconds from now; at most 400 days.
        not_after_ns: The same as a time, nanoseconds since 1970; wins over `valid_for_s`.
        environment: Clock and randomness.

    Raises:
        InvalidArgument: A value is not valid, or there is no end.
        TypeError: An amount is not an int.
    """
    until_ns = end_of(valid_for_s, not_after_ns, environment)
    amounts = require_amount(give), require_amount(take), require_amount(cap)
    nonce = environment.random_bytes(limits.NONCE_BYTES)
    terms = (give_account, take_account, taker, *amounts, until_ns, nonce)
    return ExchangeQuote._sign(maker, ledger_id, *terms)  # noqa: SLF001 - its maker
