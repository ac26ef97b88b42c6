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


class Budget(Protocol):
    def wait_s(self, principal: bytes, size_bytes: int, key: bytes = b"") -> float:
        """Returns the seconds until `principal` may write `size_bytes`, or 0 if it may now.

        `key`, if given, is the key that signed all of the data.
        """


def find_payer(
    submission: Submission, admission: Admission, position: int, budget: Budget | None
) -> None:
    """Sets a submission's payer, and rejects envelopes of principals over quota.

    On a full disk, all new client envelopes are rejected. Duplicates still get their results.
    """
    for principal, size in admission.payers(position):
        wait_ms = FULL_RETRY_MS if submission.storage_full else 0
        if not wait_ms and budget is not None and submission.connection:
            wait_s = budget.wait_s(principal, size)
            if wait_s and len(admission.codes(position)) == _CODE_BYTES:  # a single envelope
                key = admission.envelope(position, 0)[_SIGNER]
                wait_s = budget.wait_s(principal, size, key)
            wait_ms = min(math.ceil(1000 * wait_s), _MAX_WAIT_MS)
        if wait_ms:
            admission.turn_away(position, principal)
            submission.retry_after_ms = max(submission.retry_after_ms, wait_ms)
        elif submission.payer == NOBODY:
            submission.payer = principal
