"""The deterministic kernel: blocks in, results out.

`Kernel` holds a ledger's state and the right edge of its log tree. `semantics.md` says what a
block does to it, `format.md` how everything it gives out is laid out. It reads no clock and
draws no random number: the same blocks always give the same results, effects, leaves and digests.

Every method may be called from any thread; what takes long runs without the GIL. One thread
applies; others may read and admit meanwhile. A broken invariant surfaces as
`pyo3_runtime.PanicException`, a BaseException: the kernel is then gone, everything after it raises
`KernelBroken`, and the only right reaction is to end the process.

Errors:

    ValueError
      GenesisError      bytes that are no genesis
      BlockError        a block that does not fit here; the state is as it was
      CheckpointError   bytes that are no checkpoint of this ledger
    RuntimeError
      KernelBroken      the kernel panicked before
"""

from typing import Self, final

from tallystick_core._admission import Admission

class GenesisError(ValueError):
    """Bytes that are no genesis (format.md section 3)."""

class BlockError(ValueError):
    """A block whose header, shape, sequence number or timestamp does not fit; nothing changed."""

class CheckpointError(ValueError):
    """Bytes that are torn, damaged, of another ledger, or no state."""

class KernelBroken(RuntimeError):  # noqa: N818  # a state, not a failure of its own
    """The kernel panicked before. End the process."""

@final
class Kernel:
    """The state of one ledger."""

    def __new__(cls, genesis: bytes) -> Kernel:
        """The state before the first block.

        Raises:
            GenesisError: The bytes are no genesis.
        """

    @staticmethod
    def restore(genesis: bytes, checkpoint: bytes) -> Kernel:
        """The kernel that `checkpoint` wrote; it behaves as that one in every respect.

        Raises:
            GenesisError: The bytes are no genesis.
            CheckpointError: Torn, damaged, of another ledger, or not a state. Never panics.
        """

    def checkpoint(self, applied_index: int = 0) -> bytes:
        """The whole kernel as bytes.

        The bytes end in a SHA-256 over all before it. `checkpoint_info` reads `applied_index`
        back.

        Args:
            applied_index: Index of the log entry that was applied last; kept for the caller.
        """

    def snapshot(self) -> Snapshot:
        """The state between two blocks, while this kernel goes on.

        Takes some milliseconds for millions of accounts. Until it is used, what changes meanwhile
        takes room twice.
        """

    def apply(self, block: bytes, threads: int = 1, citations: bytes | None = None) -> Applied:
        """Applies a block whose bytes `check_block` has accepted.

        The signatures of its vouchers are verified first, in one batch. What becomes of the block
        does not depend on `threads`.

        Args:
            block: The bytes.
            threads: How many verify vouchers.
            citations: 208 bytes for each of `cited_sequences(block)`: what these records moved
                (format.md section 8). Citations that are missing, or not those of the block,
                are a panic.

        Raises:
            BlockError: Header, shape, sequence number or timestamp do not fit. Nothing changed.
        """

    def admit(self, messages: list[bytes], now_ns: int) -> Admission:
        """Screens messages of clients: all that is cheap to check, against the applied state."""

    def state_digest(self) -> bytes:
        """32 bytes: the digest over all state rows (format.md section 10). Reads all state."""

    def state_rows(self) -> bytes:
        """All state rows, in the order and layout that the digest is over."""

    def verify_invariants(self) -> list[str]:
        """What is wrong with the state (semantics.md section 4); empty when it is right.

        Reads all state.
        """

    def status(self) -> KernelStatus: ...
    @property
    def ledger_id(self) -> bytes: ...
    def row(self, table: int, key: bytes) -> bytes | None:
        """The content of a row, whoever asks; None if there is none.

        Args:
            table: Its number (format.md section 10).
            key: As it stands in the row.

        Raises:
            ValueError: This is no key of the table.
        """

    def rows(
        self, table: int, keys: bytes, reader: bytes | None = None, *, in_part: bool = False
    ) -> bytes:
        """The content of a row for each key, back to back; all zero where there is none.

        An absent row of table 24 is as long as what stands before its ids.

        Args:
            table: Their number.
            keys: Back to back.
            reader: The principal for which they are, 16 bytes: foreign rows are as absent ones. The
                zero id gets what is for everybody, None everything.
            in_part: Whether rows come, too, of which the reader sees some fields only.

        Raises:
            ValueError: These are no keys of the table.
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
        """Rows that belong to a row of another table, ascending by key.

        Args:
            table: Of the rows.
            of: Table of the other row: 2 for the rows that concern a principal.
            id: Of the other row.
            after: Only rows behind this key; empty for all.
            limit: How many rows at most are looked at.
            reader: As for `rows`; foreign rows are left out. A principal's list is for itself. Who
                does not issue a unit gets its own accounts out of the unit's list.
            in_part: As for `rows`.

        Returns:
            The rows, and the key behind which the list goes on; empty at its end.

        Raises:
            ValueError: There is no such list, or `after` is no key of it.
        """

    def concerned(self, table: int, rows: bytes, limit: int) -> bytes:
        """The ids of accounts, principals and so on because of which some may read these rows.

        Args:
            table: Of the rows.
            rows: Back to back, as the kernel gave them.
            limit: About how many ids are enough.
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
        """Rows of table 11, ascending by id.

        Args:
            after: Only cards behind this id, 16 bytes.
            limit: At most so many rows.
            drafts_of: Whose drafts are in it, too; None for everybody's.
            owner: Only cards of this principal.
            model: Only cards with lines for this NAME.
        """

    def card_lines(
        self, card: bytes, first: int, limit: int, *, model: bytes | None = None
    ) -> bytes:
        """Rows of table 12 of one card, in order; 184 bytes each. Of a draft: those that it has.

        Args:
            card: 16 bytes.
            first: Number of the first line.
            limit: At most so many rows.
            model: Only lines for this NAME.
        """

    def netting(
        self, unit: bytes, principal: bytes | None, account: bytes | None
    ) -> list[bytes] | None:
        """What may be seen of a deferred unit; None where there is no such unit.

        Args:
            unit: 16 bytes.
            principal: Who asks, 16 bytes; None for one who may see everything.
            account: Whose pairs are asked for; None for nobody's.

        Returns:
            Seven parts, of one moment: the row of table 26 (48 bytes); rows of table 28 (80 each),
            of table 27 (56 each); net positions of the closed, then of the open window (48 each:
            account, u128 it owes, u128 due to it); rows of table 29 (72 each); u128 gross and moved
            of the closed, then of the open window. All but the first are empty for strangers.
        """

    def operators(self) -> bytes:
        """16 bytes for each operator's principal, those that joined after the genesis included."""

    def nodes(self) -> bytes:
        """512 bytes for each node that the ledger has, had or is to have: its row of table 40.

        Empty before the first block of rules version 3: then the nodes are those of the genesis.
        """

    def orders(self) -> bytes:
        """304 bytes for each order that waits: its row of table 34, oldest first.

        Of the signers there are those who could still sign.
        """

    def live_id(self, principal: bytes, envelope_id: bytes) -> bytes | None:
        """88 bytes: the row of table 8."""

@final
class Applied:
    """What a block did. Each property makes a new `bytes` at each access: take it once."""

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
        """Signatures of VOUCHER records that were verified together, before the block was applied.

        Not those of channels that the block itself opened: they are verified one by one.
        """

    @property
    def plain(self) -> bool:
        """Whether all results are plain successes and nothing had an effect."""

    @property
    def has_new_nodes(self) -> bool:
        """Whether an order or a step to another configuration has changed nodes.

        Also if a TLS authority came or went.
        """

    @property
    def results(self) -> bytes:
        """16 bytes for each record, in order."""

    @property
    def sparse_results(self) -> bytes:
        """20 bytes for each record that is no plain success.

        u32 index of the record in the block, 16 bytes result.
        """

    @property
    def effects(self) -> bytes:
        """128 bytes each, in order."""

    @property
    def names(self) -> bytes:
        """The names that the block registered, one after the other.

        0 id (16); 16 owner (16); 32 u16 kind; 34 u16 bytes of the text; 36 the text. The state has
        no texts: whoever wants them keeps these.
        """

    @property
    def effect_counts(self) -> bytes:
        """u32 for each envelope: how many of the effects are its own."""

    @property
    def envelopes(self) -> bytes:
        """48 bytes for each envelope.

        0 u64 sequence number of its first record; 8 u32 record count; 12 u16 code (0 executed,
        64 DUPLICATE, 65 ID_CONFLICT, 66 EXPIRED, 67 UNKNOWN_KEY); 14 u16 zero; 16 u64 first
        sequence number of the envelope that consumed the id before (64 and 65, else 0);
        24 u64 offset in the block; 32 principal of the signing key (16, zero for 67).
        """

    @property
    def outcomes(self) -> bytes:
        """32 bytes for each envelope, as `SubmitResponse.outcomes` of the public interface.

        0 u16 code as in `envelopes`; 2 u16 zero; 4 u32 record count; 8 u64 sequence number and
        16 u64 timestamp of its first record in this block; 24 u64 zero.
        """

    @property
    def ids(self) -> bytes:
        """40 bytes for each envelope id that was consumed, ascending.

        0 envelope id as a big-endian u128; 16 principal (16); 32 first sequence number as a
        big-endian u64.
        """

    @property
    def leaf_hashes(self) -> bytes:
        """32 bytes for each envelope: its leaf of the log tree."""

    @property
    def first_leaf(self) -> int:
        """Index in the log tree of the first envelope's leaf, from 0."""

    @property
    def subtrees(self) -> bytes:
        """41 bytes for each full subtree of 256^L envelopes, L from 1, that the block completes.

        0 u8 L; 1 how many of its size stand before it, as a big-endian u64; 9 its root (32).
        """

@final
class KernelStatus:
    """How far the ledger has come, and how much it remembers."""

    @property
    def next_sequence(self) -> int: ...
    @property
    def min_next_timestamp_ns(self) -> int: ...
    @property
    def rules_version(self) -> int:
        """Version of the rules in force."""

    @property
    def log_version(self) -> int:
        """That the last block names: newer while the operators in office have not agreed to it."""

    @property
    def tree_size(self) -> int:
        """Envelopes in the log."""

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
        """Open ones, and ended ones that are still remembered."""

    @property
    def open_holds(self) -> int: ...
    @property
    def channels(self) -> int:
        """Open and closing ones, and closed ones that are still remembered."""

    @property
    def live_ids(self) -> int: ...
    @property
    def references(self) -> int: ...
    @property
    def reference_window_ns(self) -> int:
        """How long a reference is remembered that is used now."""

    @property
    def operator_quorum(self) -> int:
        """How many operators have to sign an order."""

    @property
    def next_expiry_ns(self) -> int:
        """When a hold, channel, grant or recovery is due next; 0 for never."""

@final
class CheckpointInfo:
    """What a checkpoint says of itself."""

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
    """A state that stands still. One thing can be made of it, once."""

    @property
    def status(self) -> KernelStatus:
        """That of the kernel at that moment; also afterwards."""

    def state_digest(self) -> bytes:
        """As `Kernel.state_digest`.

        Raises:
            ValueError: It was used.
        """

    def checkpoint(self, applied_index: int = 0) -> Checkpoint:
        """As `Kernel.checkpoint`, in pieces.

        Raises:
            ValueError: It was used.
        """

@final
class Checkpoint:
    """The bytes of a checkpoint, to be read once: `len` of all, and an iterator of pieces."""

    def __len__(self) -> int: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> bytes: ...

def checkpoint_info(checkpoint: bytes) -> CheckpointInfo:
    """Reads a checkpoint's fields and checks its hash, without building its state.

    Raises:
        CheckpointError: Torn, damaged or no checkpoint.
    """

def cited_sequences(block: bytes) -> bytes:
    """Which earlier records have to be looked up before a block is applied.

    Returns:
        u64 sequence numbers, ascending: the first 256 different ones before the block that its
        REFUND, DISPUTE and REPRICE records name. Empty for bytes that are no block.
    """

def is_light(block: bytes) -> bool:
    """Whether applying a block takes no longer than its size says.

    Not so with records that cite others or net a unit, nor with vouchers, whose signatures are
    verified then.
    """
