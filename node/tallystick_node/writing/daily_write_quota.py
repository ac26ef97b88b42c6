"""Per-principal daily quotas on the bytes written to the log.

The log stays on every node's disk forever, even for records that failed. Each principal's writes
are therefore counted, and one that exceeds its quota is rejected for a while without affecting
others. Usage drains evenly over a day (a leaky bucket), so a principal may use its whole quota at
once, or the same amount each day. Keys that can revoke others get a small extra allowance, so a
thief who exhausts the quota cannot stop the owner from revoking the stolen key.

Every node counts committed blocks, so the counts survive a leader change. They are not persisted
across restarts.

`charge` runs on the apply thread and `wait_s` on the event loop. This is safe because each entry is
replaced atomically.
"""

import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from tallystick_core import Kernel, bytes_by_signer

from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import KeyRow, Table
from tallystick_node.limits import MAX_BUDGETS

_DAY_S: Final = 86_400
_PRINCIPAL: Final = KeyRow.LAYOUT.slice_of("principal")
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
    # By principal: (bytes used, time of that value).
    _used: OrderedDict[bytes, tuple[float, float]] = field(default_factory=OrderedDict)

    def charge(self, block: bytes) -> None:
        """Charges each envelope in an applied block to its signer's principal."""
        for key, size in bytes_by_signer(block):
            row = self.kernel.row(Table.KEY, key)
            if row is None:
                continue
            principal = row[_PRINCIPAL]
            self._used[principal] = (self._current_usage(principal) + size, self.clock_s())
            self._used.move_to_end(principal)
        while len(self._used) > MAX_BUDGETS:
            self._used.popitem(last=False)

    def wait_s(self, principal: bytes, size_bytes: int, key: bytes = b"") -> float:
        """Returns the seconds until `principal` may write `size_bytes`, or 0 if it may now.

        `key` is the key that signed all of the data, or empty if there are several.
        """
        above = self._current_usage(principal) + size_bytes - self.daily_bytes
        if above > 0 and key and self._can_revoke_keys(key):
            above -= self.daily_bytes // _REVOKING_EXTRA_SHARE
        return max(0.0, above * _DAY_S / self.daily_bytes)

    def _can_revoke_keys(self, key: bytes) -> bool:
        row = self.kernel.row(Table.KEY, key)
        return row is not None and KeyRow.decode(row).scope in _REVOKING_SCOPES

    def _current_usage(self, principal: bytes) -> float:
        """Returns the principal's current usage, after the bucket has drained."""
        used, at_s = self._used.get(principal, (0.0, 0.0))
        return max(0.0, used - (self.clock_s() - at_s) * self.daily_bytes / _DAY_S)
