"""Per-principal daily quotas on the bytes written to the log.

The log stays on every node's disk forever, even for records that failed. Each principal's writes
are therefore counted, and one that exceeds its quota is rejected for a while without affecting
others. Usage drains evenly over a day (a leaky bucket), so a principal may use its whole quota at
once, or the same amount each day. Keys that can revoke others get a small extra allowance, so a
thief who exhausts the quota cannot stop the owner from revoking the stolen key.

Every node counts committed blocks, so the counts survive a leader change. They are not persisted
across restarts.

`charge` runs on the apply thread and the rest on the event loop. The core keeps the counts, so
Python never loops over the signers of a block or message that is within the quotas.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tallystick_core import Admission, Kernel, WriteUsage

from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import KeyRow, Table
from tallystick_node.limits import MAX_BUDGETS

_DAY_S: Final = 86_400
_MAX_DAILY_BYTES: Final = 2**64 - 1
_REVOKING_SCOPES: Final = frozenset({Scope.OWNER, Scope.OPERATE, Scope.NODE})
# Keys with these scopes get an extra 1/16 of the quota.
_REVOKING_EXTRA_SHARE: Final = 16


@dataclass(eq=False)
class DailyWriteQuota:
    """Limits each principal to `daily_bytes` of log per day, using a leaky bucket. `clock_s` must
    be monotonic.
    """

    kernel: Kernel
    daily_bytes: int
    clock_s: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self.daily_bytes = min(self.daily_bytes, _MAX_DAILY_BYTES)
        self._usage = WriteUsage(self.daily_bytes, MAX_BUDGETS)

    def charge(self, block: bytes) -> None:
        """Charges each envelope in an applied block to its signer's principal."""
        self._usage.charge(self.kernel, block, self._now_ns())

    def used_bytes(self, principal: bytes) -> int:
        return self._usage.used_bytes(principal, self._now_ns())

    def highest_usage(self) -> tuple[int, bytes]:
        """Returns the most bytes that count against any principal, and that principal."""
        return self._usage.highest(self._now_ns())

    def payers_over_quota(self, admission: Admission, position: int) -> list[tuple[bytes, int]]:
        """Returns each principal whose bytes in a message exceed its quota, with those bytes."""
        return self._usage.payers_over_quota(admission, position, self._now_ns())

    def wait_s(self, principal: bytes, size_bytes: int, key: bytes = b"") -> float:
        """Returns the seconds until `principal` may write `size_bytes`, or 0 if it may now.

        `key` is the key that signed all of the data, or empty if there are several.
        """
        above = self.used_bytes(principal) + size_bytes - self.daily_bytes
        if above > 0 and key and self._can_revoke_keys(key):
            above -= self.daily_bytes // _REVOKING_EXTRA_SHARE
        return max(0.0, above * _DAY_S / self.daily_bytes)

    def _can_revoke_keys(self, key: bytes) -> bool:
        row = self.kernel.row(Table.KEY, key)
        return row is not None and KeyRow.decode(row).scope in _REVOKING_SCOPES

    def _now_ns(self) -> int:
        return int(self.clock_s() * NS_PER_S)
