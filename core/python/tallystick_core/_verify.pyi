"""Type stubs for stateless signature and block checks (format.md sections 2 and 8).

Signatures are verified in batches, which is only safe if `seed` is 32 unpredictable bytes, fresh
for each call (`secrets.token_bytes(32)`). Results depend on neither the seed nor the thread count.
Verification releases the GIL, and no input can cause a panic.
"""

from collections.abc import Sequence
from typing import final

def verify_ed25519(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Returns whether an Ed25519 signature is valid under ZIP 215.

    Uses the cofactored equation, accepts any key and R that decompress, and requires a canonical S.
    `check_block` and `Admission.verify` also require canonical encodings, as any code that accepts
    new input should.

    Args:
        public_key: The 32-byte public key.
        message: The signed message.
        signature: The 64-byte signature, R ‖ S.

    Raises:
        ValueError: The key or signature has the wrong length.
    """

def key_is_acceptable(public_key: bytes) -> bool:
    """Returns whether a key can be registered: 32 bytes, canonical and of prime order."""

@final
class BlockCheck:
    """The result of `check_block`. All counts are 0 if the block is invalid."""

    @property
    def code(self) -> int:
        """0 if the block is valid, else a rejection code below 64 (format.md section 11)."""

    @property
    def detail(self) -> str:
        """Description of the failure, or "" if the block is valid."""

    @property
    def record_count(self) -> int:
        """Number of records in the block, including CONT records."""

    @property
    def envelope_count(self) -> int:
        """Number of envelopes in the block."""

    @property
    def next_sequence(self) -> int:
        """The first sequence number of the next block."""

    @property
    def min_next_timestamp_ns(self) -> int:
        """The earliest timestamp that the next block may have."""

    @property
    def signatures(self) -> int:
        """Number of signatures verified, including proofs of possession."""

def check_block(
    block: bytes,
    *,
    ledger_id: bytes,
    max_lifetime_ns: int,
    next_sequence: int,
    min_timestamp_ns: int,
    seed: bytes,
    threads: int = 1,
    rules_version: int = 1,
    operators: Sequence[bytes] = (),
    operator_quorum: int = 1,
) -> BlockCheck:
    """Validates a block's structure, log position and signatures.

    A node runs this stateless check before appending a block. The order is: layout; log position;
    each envelope's ledger ID, ID timestamp and record structure; signatures; Merkle roots and CONT
    hashes; new keys and proofs of possession. The first failure determines the code: MALFORMED,
    WRONG_LEDGER, BAD_ID_TIME, ID_IN_FUTURE, BAD_SIGNATURE, BAD_ROOT, BAD_KEY or BAD_POSSESSION.

    Args:
        block: The encoded block.
        ledger_id: The 32-byte ledger ID.
        max_lifetime_ns: Maximum envelope lifetime, from the genesis.
        next_sequence: Sequence number that the block must start with.
        min_timestamp_ns: Earliest timestamp that the block may have.
        seed: 32 secret random bytes, fresh for each call.
        threads: Maximum number of threads. 1 uses only the calling thread.
        rules_version: Rules version of the previous block.
        operators: Keys of the genesis operators, who approve upgrades.
        operator_quorum: Number of approvals that an upgrade needs.

    Raises:
        ValueError: `ledger_id` or `seed` is not 32 bytes long. An invalid block never raises.
    """

@final
class BlockHeader:
    """The parsed header of a block."""

    @property
    def rules_version(self) -> int:
        """Version of the rules that the block is executed under."""

    @property
    def timestamp_ns(self) -> int:
        """Log time of the block's first record."""

    @property
    def first_sequence(self) -> int:
        """Sequence number of the block's first record."""

    @property
    def envelope_count(self) -> int:
        """Number of envelopes in the block."""

    @property
    def record_count(self) -> int:
        """Number of records in the block, including CONT records."""

    @property
    def envelope_bytes(self) -> int:
        """Total size of the block's envelopes, at most 1 MiB."""

def block_header(block: bytes) -> BlockHeader:
    """Parses a block's header without reading its envelopes.

    Raises:
        ValueError: The header is invalid or does not match the block's length.
    """

def build_block(
    bodies: list[bytes],
    *,
    timestamp_ns: int,
    first_sequence: int,
    envelope_count: int,
    record_count: int,
    rules_version: int = 1,
) -> bytes:
    """Builds a block from encoded envelopes in one copy, without checking the counts.

    Args:
        bodies: One or more chunks of concatenated envelopes.
        timestamp_ns: Timestamp of the first record.
        first_sequence: Sequence number of the first record.
        envelope_count: Total number of envelopes.
        record_count: Total number of records.
        rules_version: Version of the rules that the block is executed under.

    Raises:
        ValueError: The envelopes exceed 1 MiB.
    """
