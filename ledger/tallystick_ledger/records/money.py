"""Records that issue, burn and transfer money.

All three share one layout: two 16-byte ids, an amount and a reference. A TRANSFER with CONT records
is an exchange. Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Self

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import BytesLike, id_at, u128_at
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.records.base import Head, Record, require, require_payment
from tallystick_ledger.records.exchange import EXCHANGE_CONTS, Exchange
from tallystick_ledger.records.kinds import Booking, Flags, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Issue(Record):
    """Creates money in a unit and credits it to an account. Signed by the issuer.

    Attributes:
        unit: The unit, whose issuance account is debited.
        credit_account: The account that receives the money.
        amount: The amount in minor units, from 1 to 2**128 - 1.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
    """

    KIND = Kind.ISSUE
    FLAGS = Flags.UNIQUE
    LAYOUT = Head(
        unit=id_at(8), credit_account=id_at(24), amount=u128_at(40), reference=u128_at(56)
    )
    BOOKED = Booking.POSTED
    SAID: ClassVar[Said] = {"": "issued"}
    SIGNERS = signed_by(Scope.OWNER)
    ACCOUNTS = ("unit", "credit_account")
    HISTORY_TAG = 3

    unit: UnitId
    credit_account: AccountId
    amount: int
    reference: int = 0
    unique: bool = False

    def _check(self) -> None:
        require_payment(self.amount, self.unit, self.credit_account)


@dataclass(frozen=True, slots=True)
class Burn(Record):
    """Destroys money that the unit's issuer owns. Signed by the issuer.

    Attributes:
        unit: The unit, whose issuance account is credited.
        debit_account: The issuer's account to debit.
        amount: The amount in minor units, from 1 to 2**128 - 1.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
    """

    KIND = Kind.BURN
    FLAGS = Flags.UNIQUE
    LAYOUT = Head(unit=id_at(8), debit_account=id_at(24), amount=u128_at(40), reference=u128_at(56))
    BOOKED = Booking.POSTED
    SAID: ClassVar[Said] = {"": "destroyed"}
    SIGNERS = signed_by(Scope.OWNER)
    ACCOUNTS = ("unit", "debit_account")
    HISTORY_TAG = 13

    unit: UnitId
    debit_account: AccountId
    amount: int
    reference: int = 0
    unique: bool = False

    def _check(self) -> None:
        require_payment(self.amount, self.unit, self.debit_account)


@dataclass(frozen=True, slots=True)
class Transfer(Record):
    """Moves money between two accounts in the same unit. Signed by the payer.

    Attributes:
        debit_account: The account that pays.
        credit_account: The account that is paid.
        amount: The amount in minor units, from 1 to 2**128 - 1.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
        exchange: The payment that the payee makes in return, in another unit, or None.
    """

    KIND = Kind.TRANSFER
    FLAGS = Flags.UNIQUE
    LAYOUT = Head(
        debit_account=id_at(8), credit_account=id_at(24), amount=u128_at(40), reference=u128_at(56)
    )
    BOOKED = Booking.POSTED
    SAID: ClassVar[Said] = {"": "paid", "payee": "received"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)
    ACCOUNTS = ("debit_account", "credit_account")
    HISTORY_TAG = 4

    debit_account: AccountId
    credit_account: AccountId
    amount: int
    reference: int = 0
    unique: bool = False
    exchange: Exchange | None = None

    def _check(self) -> None:
        require_payment(self.amount, self.debit_account, self.credit_account)
        takes_it_to = self.credit_account
        if self.exchange is not None:
            takes_it_to = self.exchange.quote.take_account
        is_paid = takes_it_to == self.credit_account
        require(
            is_paid, Code.BAD_FIELD, "the transfer must pay the account named in the exchange quote"
        )

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 if self.exchange is None else 1 + EXCHANGE_CONTS

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(
            self, b"" if self.exchange is None else self.exchange.encode(), nonce
        )

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, flags, content = continuation_records.read(cls, data, (0, EXCHANGE_CONTS))
        return cls._from_parts(head, flags, exchange=Exchange.decode(content) if content else None)
