"""Type stubs for the kernel, the ledger's deterministic state machine.

`Kernel` holds a ledger's state and the right edge of its log's Merkle tree. `semantics.md`
specifies how blocks execute and `format.md` the output layouts. The kernel uses no clock or
randomness, so the same blocks always produce the same results, effects, leaves and digests.

All methods are thread-safe, and slow ones release the GIL. One thread applies blocks while others
read and admit. A violated invariant raises `pyo3_runtime.PanicException`, a BaseException. Every
later call then raises `KernelBroken`, and the process must exit.

Errors:

    ValueError
      GenesisError      the genesis is invalid
      BlockError        the block is rejected; the state is unchanged
      CheckpointError   the snapshot is invalid or from another ledger
    RuntimeError
      KernelBroken      the kernel panicked earlier
"""

from collections.abc import Callable
from typing import final

from tallystick_core._admission import Admission

class GenesisError(ValueError):
    """Raised when a genesis file is invalid (format.md section 3)."""

class BlockError(ValueError):
    """Raised when a block is malformed or out of order. The state is unchanged."""

class CheckpointError(ValueError):
    """Raised when a snapshot is corrupt or belongs to another ledger."""

class KernelBroken(RuntimeError):  # noqa: N818  # a state, not a failure of its own
    """Raised when a kernel is used after it panicked. The process must exit."""

@final
class Kernel:
    """The ledger's deterministic state machine."""

    def __new__(cls, genesis: bytes) -> Kernel:
        """Creates a kernel in the initial state that `genesis` defines.

        Raises:
            GenesisError: The genesis is invalid.
        """

    @staticmethod
    def restore(genesis: bytes, checkpoint: bytes) -> Kernel:
        """Restores a kernel, exactly as it was, from a snapshot written by `checkpoint`.

        Invalid input never causes a panic.

        Raises:
            GenesisError: The genesis is invalid.
            CheckpointError: The snapshot is truncated, corrupt or from another ledger.
        """

    def checkpoint(self, applied_index: int = 0) -> bytes:
        """Serializes the current state as a snapshot.

        The snapshot ends with a SHA-256 checksum.

        Args:
            applied_index: Index of the last applied log entry, stored for `checkpoint_info`.
        """

    def snapshot(self) -> Snapshot:
        """Returns a frozen copy of the state that later blocks do not affect.

        Takes a few milliseconds for millions of accounts. Until the snapshot is consumed, data that
        the kernel modifies is held in memory twice.
        """

    def apply(self, block: bytes, threads: int = 1, citations: bytes | None = None) -> Applied:
        """Executes a block that `check_block` has accepted and returns its results.

        Voucher signatures are batch-verified first. The results do not depend on `threads`.

        Args:
            block: The encoded block.
            threads: Number of threads for verifying vouchers.
            citations: 208 bytes for each of `cited_sequences(block)`, describing the amounts that
                the cited record moved (format.md section 8). Missing or mismatched citations panic.

        Raises:
            BlockError: Invalid header, structure, sequence number or timestamp. The state is
                unchanged.
        """

    def admit(self, messages: list[bytes], now_ns: int) -> Admission:
        """Runs the admission checks on client messages, except signature checks."""

    def state_digest(self) -> bytes:
        """Returns the 32-byte hash of all state rows (format.md section 10). A full scan."""

    def state_rows(self) -> bytes:
        """Returns all state rows, ordered and encoded as for the state digest."""

    def verify_invariants(self) -> list[str]:
        """Checks the state's invariants and returns a message for each violation.

        Scans the entire state. The invariants are listed in semantics.md section 4.
        """

    def next_sequence(self) -> int:
        """Returns `status().next_sequence`, without hashing the log's tree."""

    def status(self) -> KernelStatus: ...
    def table_sizes(self) -> list[tuple[int, int]]:
        """Returns the number and row count of each table that can grow."""

    def quota_limits(self) -> list[int]:
        """Returns each principal's limits on recent envelopes, idempotency keys and open holds.

        The first excludes the part that is reserved for keys that can revoke others.
        """

    def quota_usage(self, principal: bytes) -> tuple[list[int], int]:
        """Returns a principal's usage of `quota_limits`, and its number of open holds as payee."""

    def highest_quota_usage(self) -> list[tuple[int, bytes]]:
        """Scans all principals, and returns the highest usage of each quota with its principal."""

    def would_free_quota(self, node_key: bytes, now_ns: int) -> bool:
        """Returns whether a block signed by `node_key` would prune rows that may fill a quota."""

    @property
    def ledger_id(self) -> bytes: ...
    def row(self, table: int, key: bytes) -> bytes | None:
        """Returns an encoded row without checking read access, or None if not found.

        Args:
            table: The table number (format.md section 10).
            key: The key, encoded as in the row.

        Raises:
            ValueError: The key is invalid for the table.
        """

    def rows(
        self, table: int, keys: bytes, reader: bytes | None = None, *, in_part: bool = False
    ) -> bytes:
        """Returns the encoded row for each key, concatenated. Missing rows are all zeros.

        A missing row of table 24 has the length of that row's fixed part, without IDs.

        Args:
            table: The table number.
            keys: The keys, concatenated.
            reader: The 16-byte ID of the reading principal. Rows that it may not read appear
                missing. The zero ID reads public rows only, and None reads everything.
            in_part: Whether to include rows of which the reader may see only some fields.

        Raises:
            ValueError: The keys are invalid for the table.
        """

    def page(
        self,
        table: int,
        of: int,
        id: bytes,  # noqa: A002
        after: bytes,
        limit: int,
        reader: bytes | None = None,
        *,
        in_part: bool = False,
    ) -> tuple[bytes, bytes]:
        """Returns one page of the rows that belong to a parent row, in key order.

        Args:
            table: The table to list.
            of: The parent row's table. Use 2 to list the rows that involve a principal, and
                6 to list an account's open holds, which only its owner sees.
            id: The parent row's ID.
            after: Return only rows after this key. Empty starts at the beginning.
            limit: Maximum number of rows to scan.
            reader: As for `rows`, but unreadable rows are omitted. A principal's list is visible
                only to that principal. In a unit's list, a non-issuer sees only its own accounts.
            in_part: As for `rows`.

        Returns:
            The rows and the `after` key for the next page, which is empty on the last page.

        Raises:
            ValueError: The tables have no such relation, or `after` is an invalid key.
        """

    def concerned(self, table: int, rows: bytes, limit: int) -> bytes:
        """Returns the IDs of the accounts, principals, etc. that give read access to `rows`.

        Args:
            table: The table that the rows belong to.
            rows: The rows as returned by the kernel, concatenated.
            limit: Approximate maximum number of IDs.
        """

    def card_list(
        self,
        after: bytes,
        limit: int,
        *,
        drafts_of: bytes | None = None,
        owner: bytes | None = None,
        model: bytes | None = None,
    ) -> bytes:
        """Returns rate card rows (table 11) in ID order.

        Args:
            after: Return only cards after this 16-byte ID.
            limit: Maximum number of rows.
            drafts_of: Include only this principal's drafts. None includes all drafts.
            owner: Return only this principal's cards.
            model: Return only cards with price lines for this NAME.
        """

    def card_lines(
        self, card: bytes, first: int, limit: int, *, model: bytes | None = None
    ) -> bytes:
        """Returns a rate card's price lines in order (table 12, 184 bytes each).

        For a draft, returns the lines added so far.

        Args:
            card: The 16-byte card ID.
            first: Number of the first line to return.
            limit: Maximum number of rows.
            model: Return only lines for this NAME.
        """

    def netting(
        self, unit: bytes, principal: bytes | None, account: bytes | None
    ) -> list[bytes] | None:
        """Returns the netting state of a deferred unit, or None if not found.

        Args:
            unit: The 16-byte unit ID.
            principal: The 16-byte ID of the reader, or None for unrestricted access.
            account: The account whose pairs to return, or None for no pairs.

        Returns:
            Seven mutually consistent parts: the row of table 26 (48 bytes); rows of table 28 (80
            each); rows of table 27 (56 each); net positions of the closed window, then of the open
            window (48 each: account, u128 owed by it, u128 owed to it); rows of table 29 (72 each);
            u128 gross and moved totals of the closed, then the open window. An unrelated principal
            gets only the first part.
        """

    def unit_id(self, symbol: bytes) -> bytes | None:
        """Returns the ID of the unit whose symbol, padded with zeros to 16 bytes, is `symbol`."""

    def units(self, limit: int) -> bytes:
        """Returns the 16-byte IDs of the first `limit` units, in the order of their symbols."""

    def supply(self, unit: bytes) -> bytes | None:
        """Returns a unit's totals as little-endian integers, or None if it does not exist.

        They are money issued (16 bytes), money burned (16), credit granted (32) and whether the
        unit is deferred (1).
        """

    def approves_upgrade(self, envelopes: bytes) -> bool:
        """Returns whether the first envelope starts with an UPGRADE to the version after the one in
        force, approved by a quorum of the current operators.
        """

    def operators(self) -> bytes:
        """Returns the 16-byte principal ID of each operator, including those added later."""

    def nodes(self) -> bytes:
        """Returns the row (table 40, 512 bytes) of each current, former or planned node.

        Empty before the first block of rules version 3. Until then, the genesis defines the nodes.
        """

    def orders(self) -> bytes:
        """Returns the row (table 34, 304 bytes) of each pending proposal, oldest first.

        Each row lists only the signers that are still eligible to sign.
        """

    def reference_uses(
        self, principal: bytes, group: int, keys: bytes
    ) -> tuple[list[tuple[int, int]], int]:
        """Looks up concatenated idempotency keys of 16 bytes each.

        Returns:
            For each key, the sequence number and timestamp of the record that used it, or zeros.
            Also a log time from which every used key is still retained.
        """

    def live_id(self, principal: bytes, envelope_id: bytes) -> bytes | None:
        """Returns an envelope ID's deduplication row (table 8, 88 bytes), or None."""

@final
class Applied:
    """The results of applying one block. Each property access copies its bytes."""

    @property
    def first_sequence(self) -> int: ...
    @property
    def timestamp_ns(self) -> int: ...
    @property
    def record_count(self) -> int: ...
    @property
    def envelope_count(self) -> int: ...
    @property
    def vouchers_verified(self) -> int:
        """Number of voucher signatures batch-verified before the block was applied.

        Excludes vouchers for channels opened in the same block, which are verified individually.
        """

    @property
    def plain(self) -> bool:
        """Whether every record succeeded with an all-zero result and there are no effects."""

    @property
    def has_new_nodes(self) -> bool:
        """Whether the block changed the nodes, the membership or the TLS authorities."""

    @property
    def results(self) -> bytes:
        """The 16-byte result of every record in the block, in order."""

    @property
    def sparse_results(self) -> bytes:
        """The results other than plain successes, 20 bytes each.

        Each is the record's u32 index in the block, followed by its 16-byte result.
        """

    @property
    def effects(self) -> bytes:
        """The block's effects (postings computed by the ledger) in order, 128 bytes each."""

    @property
    def names(self) -> bytes:
        """The names that the block registered.

        Layout by offset: 0 ID (16); 16 owner (16); 32 u16 kind; 34 u16 text length; 36 text. The
        state does not store the texts, so a caller that needs them must save them.
        """

    @property
    def effect_counts(self) -> bytes:
        """The number of effects of each envelope, as packed u32."""

    @property
    def envelopes(self) -> bytes:
        """A 48-byte summary of each envelope in the block.

        Layout by offset: 0 u64 first sequence number; 8 u32 record count; 12 u16 code (0 executed,
        64 DUPLICATE, 65 ID_CONFLICT, 66 EXPIRED, 67 UNKNOWN_KEY); 14 u16 zero; 16 u64 first
        sequence number of the original envelope (codes 64 and 65, else 0); 24 u64 offset in the
        block; 32 the signer's principal (16, zero for code 67).
        """

    @property
    def outcomes(self) -> bytes:
        """The 32-byte outcome of each envelope, encoded as in `SubmitResponse.outcomes`.

        Layout by offset: 0 u16 code as in `envelopes`; 2 u16 zero; 4 u32 record count; 8 u64
        sequence number and 16 u64 timestamp of its first record in this block; 24 u64 zero.
        """

    @property
    def ids(self) -> bytes:
        """A 40-byte index entry for each envelope ID that the block used, sorted.

        Layout by offset: 0 envelope ID as a big-endian u128; 16 principal (16); 32 first sequence
        number as a big-endian u64.
        """

    @property
    def leaf_hashes(self) -> bytes:
        """The Merkle leaf hash of each envelope, concatenated."""

    @property
    def first_leaf(self) -> int:
        """Index of the block's first leaf in the log's Merkle tree."""

    @property
    def subtrees(self) -> bytes:
        """The Merkle subtrees of 256^L envelopes (L >= 1) that the block completed.

        Each is 41 bytes. Layout by offset: 0 u8 L; 1 index among the subtrees of that size, as a
        big-endian u64; 9 root (32).
        """

@final
class KernelStatus:
    """The kernel's log position and table sizes."""

    @property
    def next_sequence(self) -> int: ...
    @property
    def min_next_timestamp_ns(self) -> int: ...
    @property
    def rules_version(self) -> int:
        """Version of the rules currently in force."""

    @property
    def log_version(self) -> int:
        """Rules version in the last block's header.

        It is newer than `rules_version` until the current operators approve the upgrade.
        """

    @property
    def tree_size(self) -> int:
        """Number of leaves (envelopes) in the log's Merkle tree."""

    @property
    def tree_root(self) -> bytes: ...
    @property
    def principals(self) -> int: ...
    @property
    def keys(self) -> int: ...
    @property
    def names(self) -> int: ...
    @property
    def units(self) -> int: ...
    @property
    def accounts(self) -> int: ...
    @property
    def holds(self) -> int:
        """Number of holds in the state, including ended holds that are still retained."""

    @property
    def open_holds(self) -> int: ...
    @property
    def channels(self) -> int:
        """Number of payment channels, including closed ones that are still retained."""

    @property
    def live_ids(self) -> int: ...
    @property
    def references(self) -> int: ...
    @property
    def reference_window_ns(self) -> int:
        """How long the ledger remembers an idempotency key that is used now."""

    @property
    def operator_quorum(self) -> int:
        """Number of operators that must approve a proposal."""

    @property
    def next_expiry_ns(self) -> int:
        """Time of the next hold, channel, grant or key recovery deadline, or 0 if none."""

@final
class CheckpointInfo:
    """The header fields of a serialized snapshot."""

    @property
    def ledger_id(self) -> bytes: ...
    @property
    def applied_index(self) -> int: ...
    @property
    def tree_size(self) -> int: ...
    @property
    def next_sequence(self) -> int: ...
    @property
    def min_next_timestamp_ns(self) -> int: ...

@final
class Snapshot:
    """A frozen copy of the kernel's state. It can be hashed or serialized only once."""

    @property
    def status(self) -> KernelStatus:
        """The kernel's status when the snapshot was taken. Remains readable after use."""

    def state_digest(self) -> bytes:
        """Returns the hash of the snapshot's state.

        Raises:
            ValueError: The snapshot was already consumed.
        """

    def checkpoint(self, applied_index: int = 0) -> Checkpoint:
        """Prepares the snapshot for writing.

        Raises:
            ValueError: The snapshot was already consumed.
        """

@final
class Checkpoint:
    """A snapshot that is serialized while it is written. `len` is the total size."""

    def __len__(self) -> int: ...
    def write_to(self, write: Callable[[bytes], object], chunk_bytes: int) -> None:
        """Calls `write` with each chunk, until it raises. Only the last chunk may be shorter.

        Raises:
            ValueError: The snapshot was already consumed.
        """

def checkpoint_info(checkpoint: bytes) -> CheckpointInfo:
    """Parses a snapshot's header and verifies its checksum without loading the state.

    Raises:
        CheckpointError: The snapshot is truncated or corrupt.
    """

def cited_sequences(block: bytes) -> bytes:
    """Returns the sequence numbers of the earlier records that a block cites.

    These records must be looked up before the block is applied.

    Returns:
        Ascending u64 values: the first 256 distinct earlier sequence numbers that REFUND, DISPUTE
        and REPRICE records cite. Empty if the block is malformed.
    """

def is_light(block: bytes) -> bool:
    """Returns whether a block contains only records that are cheap to execute.

    Citing earlier records, netting a unit and verifying vouchers all cost more than the size of
    their records implies.
    """

@final
class WriteUsage:
    """A leaky bucket of written bytes for each principal. Thread-safe, and not part of the state.

    Each bucket drains by `daily_bytes` a day. Beyond `max_principals`, the emptiest are evicted.
    `now_ns` is the time of a monotonic clock.
    """

    def __new__(cls, daily_bytes: int, max_principals: int) -> WriteUsage: ...
    def charge(self, kernel: Kernel, block: bytes, now_ns: int) -> None:
        """Adds an applied block's `bytes_by_signer` to the buckets of the signers' principals.

        Raises:
            ValueError: The block is malformed.
        """

    def used_bytes(self, principal: bytes, now_ns: int) -> int: ...
    def highest(self, now_ns: int) -> tuple[int, bytes]:
        """Returns the bytes in the fullest bucket and its principal, or zeros."""

    def payers_over_quota(
        self, admission: Admission, m: int, now_ns: int
    ) -> list[tuple[bytes, int]]:
        """Returns those of `admission.payers(m)` whose bytes would exceed `daily_bytes`."""
