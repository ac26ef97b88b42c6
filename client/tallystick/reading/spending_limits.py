"""The result of reading a principal's spending limits."""

from dataclasses import dataclass

from tallystick_ledger.state_rows import LimitRow, RecoveryRow, ZoneRow


@dataclass(frozen=True, slots=True)
class SpendingLimits:
    """A principal's spending limits, their time zones, and any pending key recovery.

    Attributes:
        limits: The limits on the principal, its keys and its accounts.
        zones: The time zones that the limits or the request refer to.
        recoveries: The pending key recovery, if any.
        chains: If requested, the first keys of the signing key's chain and of its ancestors.
    """

    limits: list[LimitRow]
    zones: list[ZoneRow]
    recoveries: list[RecoveryRow]
    chains: tuple[bytes, ...] = ()
