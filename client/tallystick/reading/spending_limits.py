"""A principal's limits, their time zones, and its pending recovery, all from one request."""

from dataclasses import dataclass

from tallystick_ledger.state_rows import LimitRow, RecoveryRow, ZoneRow


@dataclass(frozen=True, slots=True)
class SpendingLimits:
    """The limits of a principal.

    Attributes:
        limits: Those of the principal, its keys and its accounts.
        zones: Time zones that the limits or the request name.
        recoveries: The pending recovery, if there is one.
    """

    limits: list[LimitRow]
    zones: list[ZoneRow]
    recoveries: list[RecoveryRow]
