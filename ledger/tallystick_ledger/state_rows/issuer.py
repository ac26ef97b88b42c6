"""The state rows that bound a unit's supply and prepare the replacement of its issuer."""

from dataclasses import dataclass

from tallystick_ledger.encoding.binary_layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import PrincipalId, UnitId
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class UnitControlRow(Row):
    """The operators' control over a unit. Stored only if they have any.

    Attributes:
        unit: The unit's id.
        ceiling: The bound on the unit's supply, in minor units; 0 unless `has_ceiling`.
        revision: The number of times that the operators have set the ceiling.
        is_replaceable: Whether the operators may replace the issuer.
    """

    TABLE = Table.UNIT_CONTROL
    LAYOUT = Layout(
        48,
        unit=id_at(0),
        ceiling=u128_at(16),
        revision=u64_at(32),
        is_replaceable=u16_at(40, bool),
    )

    unit: UnitId
    ceiling: int = 0
    revision: int = 0
    is_replaceable: bool = False

    @property
    def has_ceiling(self) -> bool:
        """Whether the operators have set a ceiling."""
        return self.revision > 0


@dataclass(frozen=True, slots=True)
class ConsentRow(Row):
    """A principal's unused consent to become a unit's issuer.

    Attributes:
        successor: The principal that has consented.
        unit: The unit's id.
    """

    TABLE = Table.CONSENT
    KEY_FIELDS = 2
    LAYOUT = Layout(32, successor=id_at(0), unit=id_at(16))

    successor: PrincipalId
    unit: UnitId
