"""Type stubs for admission: validating envelopes before they are proposed.

`Kernel.admit` creates an `Admission`, which keeps the messages without copying them and gives each
envelope a code. That step is cheap and reads the state. `Admission.verify` is expensive, needs no
state and may run on any thread. Calling another method while it runs raises `RuntimeError: Already
borrowed`.

A message is up to 1 MiB of concatenated envelopes. An invalid envelope does not affect the others
unless its length cannot be determined. In that case the earlier envelopes are kept, and the
unparsable remainder counts as one MALFORMED envelope with no records. An oversized or empty message
counts as one TOO_LARGE or MALFORMED envelope.

`admit` assigns the first code that applies: MALFORMED (header), WRONG_LEDGER, UNKNOWN_SIGNER,
DUPLICATE or ID_CONFLICT (even after expiry; BAD_ROOT if the header matches the original but the
records do not), BAD_ID_TIME, ID_IN_FUTURE, TOO_LATE, MALFORMED (record structure), KEY_REVOKED or
KEY_EXPIRED (by log time), OVERLOADED (too many live IDs). `verify` adds BAD_SIGNATURE, BAD_ROOT,
MALFORMED (CONT hash), BAD_KEY and BAD_POSSESSION. Two envelopes with the same ID in one call are
both accepted, and the second gets DUPLICATE when it is applied.
"""

from typing import final

def bytes_by_signer(block: bytes) -> list[tuple[bytes, int]]:
    """Returns each signer's 32-byte key and the total size of its envelopes in a block.

    A record that registers a key is expensive to verify and counts as an extra 256 KiB.

    Raises:
        ValueError: The block is malformed.
    """

@final
class Admission:
    """Admission results for a batch of messages, each holding one or more envelopes.

    `m` is the index of a message. Methods raise IndexError if it is out of range.
    """

    def __len__(self) -> int:
        """Returns the number of messages."""

    def registers_keys(self) -> bool:
        """Returns whether any accepted envelope registers a key, which is slow to verify."""

    def verify(self, seed: bytes, threads: int = 1) -> int:
        """Verifies the accepted envelopes and rejects those that fail.

        Batch-verifies the header signatures of all messages, then checks Merkle roots and CONT
        hashes, then batch-verifies new keys and their proofs of possession. If a batch fails, only
        the invalid envelopes in it are rejected.

        Args:
            seed: 32 secret random bytes, fresh for each call.
            threads: Maximum number of threads. 1 uses only the calling thread.

        Returns:
            The number of signatures checked, including proofs of possession.

        Raises:
            ValueError: `seed` is not 32 bytes long.
        """

    @property
    def signatures(self) -> int:
        """Total number of signatures that `verify` has checked."""

    def envelope_counts(self) -> list[int]:
        """Returns the envelope count of each message. An unparsable remainder counts as one."""

    def codes(self, m: int) -> bytes:
        """Returns the code of each envelope in message `m`, as little-endian u16 values."""

    def detail(self, m: int, envelope: int) -> str:
        """Returns the reason why an envelope of message `m` was rejected, or "".

        Raises:
            IndexError: The envelope index is out of range.
        """

    def record_counts(self, m: int) -> bytes:
        """Returns each envelope's record count (0 if unparsable), as little-endian u32 values."""

    def original(self, m: int) -> bytes:
        """Returns the sequence number at which each envelope's ID was first used.

        The values are little-endian u64, and 0 unless the code is DUPLICATE or ID_CONFLICT.
        """

    def ok_count(self, m: int) -> int:
        """Returns the number of accepted envelopes in message `m`."""

    def ok_records(self, m: int) -> int:
        """Returns the number of records in the accepted envelopes of message `m`."""

    def ok_extra_work(self, m: int) -> int:
        """Returns the extra execution cost of the accepted envelopes of message `m`.

        This is the cost beyond what their size implies, in units of one correction record.
        """

    def upgrades_to(self, m: int) -> int:
        """Returns the rules version that message `m` upgrades to, or 0 if none.

        Valid after `verify`. The message's only accepted envelope must start with an UPGRADE to the
        next version, which this release must support and a quorum of operators must approve.
        """

    def changes_members(self, m: int) -> bool:
        """Returns whether message `m` has an accepted membership change."""

    def payers(self, m: int) -> list[tuple[bytes, int]]:
        """Returns (principal ID, accepted bytes) for each signer in `m`, largest first."""

    def main_payer(self, m: int) -> bytes | None:
        """Returns the first principal of `payers`, or None if nothing in `m` is accepted."""

    def turn_away(self, m: int, principal: bytes) -> None:
        """Rejects a principal's accepted envelopes in message `m` as OVERLOADED."""

    def refused_results(self, m: int, envelope: int) -> bytes:
        """Returns the per-record results for a KEY_REVOKED or KEY_EXPIRED envelope.

        Each result is 16 bytes and matches what executing the envelope would produce.

        Raises:
            IndexError: The envelope index is out of range.
        """

    def records(self, m: int) -> int:
        """Returns the number of records in message `m`, including rejected ones."""

    def min_valid_until_ns(self, m: int) -> int:
        """Returns the earliest expiry of the accepted envelopes in `m`, or 0 if none."""

    def max_valid_until_ns(self, m: int) -> int:
        """Returns the latest expiry of the accepted envelopes in `m`, or 0 if none."""

    def envelope(self, m: int, envelope: int) -> bytes:
        """Returns the bytes of one envelope of message `m`."""

    def body(self, m: int) -> bytes:
        """Returns the accepted envelopes of message `m`, concatenated.

        If all were accepted, returns the original message object without copying.
        """
