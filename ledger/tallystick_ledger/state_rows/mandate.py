"""Rows of mandates: what payees may meter against, and how much of it they have used."""

from dataclasses import dataclass

from tallystick_ledger.encoding.layout import Layout, id_at, u64_at, u128_at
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
    """A permission to meter.

    Attributes:
        mandate: Its id.
        payer_account: The account that pays.
        payee: The principal that may meter.
        card: The only card that may price the charges; zero for any.
        cap: Of all charges together.
        cap_each: Of each charge.
        used: What was charged so far; refunds do not restore it.
        expires_at_ns: The time from which it permits nothing.
        created_at_ns: Timestamp of its MANDATE.
        ended_at_ns: Timestamp of its MANDATE_END; 0 without one.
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
        """From when on it permits nothing: ended, or expired."""
        return self.ended_at_ns or self.expires_at_ns

    def is_over(self, timestamp_ns: int) -> bool:
        """Whether it permits nothing any more."""
        return self.over_at_ns <= timestamp_ns


@dataclass(frozen=True, slots=True)
class MandatedHoldRow(Row):
    """Says under which mandate a payee made a hold.

    Attributes:
        hold: The hold.
        mandate: The mandate, which counts what the hold may charge; it may have been forgotten.
    """

    TABLE = Table.MANDATED_HOLD
    LAYOUT = Layout(32, hold=id_at(0), mandate=id_at(16))

    hold: HoldId
    mandate: MandateId
