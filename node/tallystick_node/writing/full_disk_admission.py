"""Decides which of the clients' messages a leader orders while the disks are full.

Only deletion frees a full disk, and it can wait for the operators: for the removal of a member that
never returns, or for a new key for the archive's writer. Such a *cure* is therefore admitted, and
is written into the margin (storage/disk_space.py).

Each operator has an allowance, so that one stolen key cannot use up the margin before the other
operators have revoked it. That needs a quorum above one, or the key could add operators. A node
counts what it has admitted as leader, until it applies a block while the disks have room, or
restarts.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import structlog

from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, RECORD_BYTES
from tallystick_ledger.records import Kind
from tallystick_node import limits

_SIGNER: Final = HEADER.slice_of("signer")
_RECORD_COUNT: Final = HEADER.slice_of("record_count")
_KIND_BYTES: Final = 2
_KEY_CHANGES: Final = frozenset({Kind.KEY, Kind.WITHDRAW})
_log = structlog.get_logger(__name__)


def is_cure(message: bytes) -> bool:
    """Returns whether a message is one small envelope that changes a node, or only changes keys and
    withdraws signatures.
    """
    if not ENVELOPE_PREFIX_BYTES < len(message) <= limits.MAX_CURE_BYTES:
        return False
    starts = range(ENVELOPE_PREFIX_BYTES, len(message), RECORD_BYTES)
    # The first header's count covers the whole message only if there is no second envelope.
    if int.from_bytes(message[_RECORD_COUNT], "little") != len(starts):
        return False
    kinds = {int.from_bytes(message[at : at + _KIND_BYTES], "little") for at in starts}
    heads = kinds - {Kind.CONT}
    return Kind.NODE in heads or (bool(heads) and heads <= _KEY_CHANGES)


def allowance_bytes(margin_bytes: int) -> int:
    """Returns how much one operator may write through this node into a margin of this size."""
    share_bytes = margin_bytes // limits.CURE_MARGIN_SHARE
    return min(max(share_bytes, limits.MIN_CURE_ALLOWANCE_BYTES), limits.MAX_CURE_ALLOWANCE_BYTES)


@dataclass(kw_only=True, eq=False)
class FullDiskAdmission:
    """Admits operators' cures within their allowances. Use on the event loop.

    Attributes:
        is_full: Returns whether the disks are too full for new writes.
        find_operator: Returns the principal of an active OPERATE key, or None for any other key.
        margin_bytes: Returns the size of the disk's margin.
    """

    is_full: Callable[[], bool] = lambda: False
    find_operator: Callable[[bytes], bytes | None] = lambda _: None
    margin_bytes: Callable[[], int] = lambda: 0
    _used_bytes: Counter[bytes] = field(default_factory=Counter, init=False)
    _reported: set[bytes] = field(default_factory=set, init=False)

    def refuses(self, message: bytes, *, is_verified: bool = False) -> bool:
        """Returns whether full disks keep a client's message out of the log.

        It logs the first refusal of each operator's cure, if that `is_verified` as new and signed.
        """
        if not self.is_full():
            return False
        operator = self._operator_of_cure(message)
        if operator is None:
            return True
        if self._used_bytes[operator] + len(message) <= allowance_bytes(self.margin_bytes()):
            return False
        if is_verified and operator not in self._reported:
            self._reported.add(operator)
            _log.warning(
                "an operator has used up its allowance on the full disk", operator=operator.hex()
            )
        return True

    def charge(self, message: bytes) -> None:
        """Counts a message that will be ordered.

        Its signature must be verified, or anybody could use up an operator's allowance.
        """
        if self.is_full() and (operator := self._operator_of_cure(message)):
            self._used_bytes[operator] += len(message)

    def renew_if_not_full(self) -> None:
        if self._used_bytes and not self.is_full():
            self._used_bytes.clear()
            self._reported.clear()

    def _operator_of_cure(self, message: bytes) -> bytes | None:
        return self.find_operator(message[_SIGNER]) if is_cure(message) else None
