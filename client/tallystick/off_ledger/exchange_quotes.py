"""Exchange quotes: signed offers to trade one unit for another.

    quote = make_exchange_quote(
        maker, client.ledger_id, stock, revenue, 100, 3, cap=50_000, valid_for_s=60
    )
    text = quote.hex()                          # send it to the taker
    quote = ExchangeQuote.from_hex(text)        # the taker
    quote.verify()                              # before relying on it
    # pays 30, gets quote.output_of(30) = 1,000
    client.payments.exchange(mine, wallet, 30, quote=quote)

One record makes both payments atomically. A quote can be reused up to its cap. To withdraw it,
revoke the key that signed it. The encoding is 256 bytes (format.md section 15).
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
    """A market maker's signed offer to exchange one unit for another at a fixed rate.

    The constructor validates the fields, but not the signature.

    Attributes:
        ledger_id: The 32-byte ID of the ledger that the quote is valid on.
        signed: The signed content that records embed: key, accounts, taker, amounts and expiry.
    """

    _MAGIC = MAGIC
    _NAME = "an exchange quote"
    _SIGNED = SignedExchange

    def output_of(self, amount: int) -> int:
        """Returns the amount received in exchange for `amount`, rounded down as the ledger does.

        Raises:
            InvalidArgument: The result would be zero.
        """
        output = self.signed.output_of(require_amount(amount))
        if output == 0:
            raise InvalidArgument(
                "The amount is too small: at this quote's rate it rounds down to zero."
            )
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
    """Creates and signs an offer to pay `give` in one unit for every `take` received in another.
    Nothing is sent.

    Args:
        maker: The maker's SPEND or OWNER key. Payouts count against its spending limits.
        ledger_id: The ledger that the quote is valid on.
        give_account: The maker's account to debit.
        take_account: The maker's account to credit, in a different unit.
        give: The amount that the maker pays per `take`, in minor units.
        take: The amount that the maker receives per `give`, in minor units.
        cap: The maximum total that the maker pays.
        taker: The only principal that may use the quote. Defaults to any holder.
        valid_for_s: The quote's lifetime in seconds, at most 400 days.
        not_after_ns: The expiry in Unix nanoseconds. Overrides `valid_for_s`.
        environment: The clock and source of randomness.

    Raises:
        InvalidArgument: A value is invalid, or no expiry was given.
        TypeError: An amount is not an int.
    """
    until_ns = end_of(valid_for_s, not_after_ns, environment)
    amounts = require_amount(give), require_amount(take), require_amount(cap)
    nonce = environment.random_bytes(limits.NONCE_BYTES)
    terms = (give_account, take_account, taker, *amounts, until_ns, nonce)
    return ExchangeQuote._sign(maker, ledger_id, *terms)  # noqa: SLF001 - its maker
