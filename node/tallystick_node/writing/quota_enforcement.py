"""Attributes a message to a principal and enforces disk and log quotas."""

import math
from typing import Final, Protocol

from tallystick_core import Admission

from tallystick_ledger.encoding.envelope import HEADER
from tallystick_node.limits import FULL_RETRY_MS
from tallystick_node.writing.submission import NOBODY, Submission

_MAX_WAIT_MS: Final = 2**32 - 1
_CODE_BYTES: Final = 2
_SIGNER: Final = HEADER.slice_of("signer")


class WriteQuota(Protocol):
    def payers_over_quota(self, admission: Admission, position: int) -> list[tuple[bytes, int]]:
        """Returns each principal whose bytes in a message exceed its quota, with those bytes."""

    def wait_s(self, principal: bytes, size_bytes: int, key: bytes = b"") -> float:
        """Returns the seconds until `principal` may write `size_bytes`, or 0 if it may now.

        `key`, if given, is the key that signed all of the data.
        """


def find_payer(
    submission: Submission, admission: Admission, position: int, write_quota: WriteQuota | None
) -> None:
    """Sets the principal that a submission counts against, and rejects envelopes from principals
    over quota.

    On a full disk, all new client envelopes are rejected. Duplicates still get their results.
    """
    if submission.storage_full:
        for principal, _ in admission.payers(position):
            admission.turn_away(position, principal)
            submission.retry_after_ms = FULL_RETRY_MS
    elif write_quota is not None and submission.connection:
        for principal, size in write_quota.payers_over_quota(admission, position):
            is_single = len(admission.codes(position)) == _CODE_BYTES
            key = admission.envelope(position, 0)[_SIGNER] if is_single else b""
            if wait_ms := min(
                math.ceil(1000 * write_quota.wait_s(principal, size, key)), _MAX_WAIT_MS
            ):
                admission.turn_away(position, principal)
                submission.retry_after_ms = max(submission.retry_after_ms, wait_ms)
    submission.payer = admission.main_payer(position) or NOBODY
