"""The state rows of mandates and of the holds created under them."""

from dataclasses import dataclass

from tallystick_ledger.encoding.binary_layout import Layout, id_at, u64_at, u128_at
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    CardId,
    HoldId,
    MandateId,
    PrincipalId,
    TimestampNs,
)
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class MandateRow(Row):
    """A payer's authorization for a payee to charge an account, with its usage.

    Attributes:
        mandate: The mandate's id.
        payer_account: The account that pays.
        payee: The principal that may charge the account.
        card: The only rate card that may price the charges; zero for any.
        cap: The maximum total of all charges.
        cap_each: The maximum of each charge.
        used: The total charged or reserved so far. Refunds do not reduce it.
        expires_at_ns: The time at which the mandate expires.
        created_at_ns: The timestamp of the MANDATE.
        ended_at_ns: The timestamp of the MANDATE_END; 0 without one.
    """

    TABLE = Table.MANDATE
    LAYOUT = Layout(
        136,
        mandate=id_at(0),
        payer_account=id_at(16),
        payee=id_at(32),
        card=id_at(48),
        cap=u128_at(64),
        cap_each=u128_at(80),
        used=u128_at(96),
        expires_at_ns=u64_at(112),
        created_at_ns=u64_at(120),
        ended_at_ns=u64_at(128),
    )

    mandate: MandateId
    payer_account: AccountId
    payee: PrincipalId
    card: CardId
    cap: Amount
    cap_each: Amount
    used: Amount
    expires_at_ns: TimestampNs
    created_at_ns: TimestampNs
    ended_at_ns: TimestampNs

    @property
    def over_at_ns(self) -> TimestampNs:
        """The time at which the mandate was cancelled, or else its expiry."""
        return self.ended_at_ns or self.expires_at_ns

    def is_over(self, timestamp_ns: int) -> bool:
        """Returns whether the mandate is cancelled or expired at `timestamp_ns`."""
        return self.over_at_ns <= timestamp_ns


@dataclass(frozen=True, slots=True)
class MandatedHoldRow(Row):
    """The link from a hold to the mandate under which the payee created it.

    Attributes:
        hold: The hold's id.
        mandate: The mandate that the hold counts against. It may have been pruned.
    """

    TABLE = Table.MANDATED_HOLD
    LAYOUT = Layout(32, hold=id_at(0), mandate=id_at(16))

    hold: HoldId
    mandate: MandateId
