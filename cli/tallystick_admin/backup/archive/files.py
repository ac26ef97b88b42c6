"""The layout of a backup: a manifest and a series of log files.

| file | contents |
|---|---|
| genesis.bin | the ledger's genesis |
| log/NUMBER.log.gz | compressed blocks (format.md section 8), from this sequence number |
| log/NUMBER.log | the same without compression, as written in format 1 |
| open/SLOT.log.gz | in format 3: the same, for the blocks that are in no epoch yet |
| epochs/, signed.json | in format 3: the older log, and the nodes' note (format.md section 20) |
| backup.json | the manifest: file lengths and SHA-256, the log tree, and its signed checkpoint |
| lost.json | in format 3: the epochs that were declared lost (epochs/lost_history.py) |
| scrub.json | in format 3: the scrub's position and findings (scrub_state.py) |
| RESTORED | the ledger's restorations, if any (governance/restore.py) |
| RESTORED_NODES | the last restoration used, and the nodes created by it (used_decisions.py) |

The manifest defines what the backup contains, and is replaced atomically. Only the last log file
grows; full files are immutable. An interrupted run or a power failure leaves extra bytes after the
recorded end, which the next run overwrites.

Incoming blocks are validated as a node would validate them: layout, sequence numbers, timestamps
and signatures. They are committed once `keep` has verified that nodes signed the log tree that ends
with them, and has read the file back.

An attacker who edits the files can also edit the hashes in the manifest, but cannot forge the
signed checkpoint. `audit` and `restore` verify the log against that checkpoint, regardless of the
hashes.
"""

import json
import secrets
import shutil
import tempfile
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from itertools import chain, dropwhile
from pathlib import Path
from typing import IO, Any, Final, Self

from tallystick_core import block_header, check_block

from tallystick_admin.backup.archive import log_files
from tallystick_admin.backup.archive.log_files import JoinedFiles, LogFileEntry, LogFileError
from tallystick_admin.backup.audit.replay import AuditError, FileBlocks
from tallystick_ledger import rules
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import (
    Restoration,
    check_all_signatures,
    encode_all,
    parse_all,
)
from tallystick_ledger.ids import require_length, require_uint
from tallystick_ledger.limits import HASH_BYTES, MAX_U64
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Endorsement
from tallystick_ledger.proofs.merkle import Frontier
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import Members
from tallystick_node.epochs.boundaries import Summary
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.evidence import Evidence, FileKind, files_of_kind
from tallystick_node.epochs.lost_history import LostHistory
from tallystick_node.epochs.table_file import DamagedFileError, TableFile
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import CONTENTS_FILE, DirectoryStorage, Storage
from tallystick_node.peers.identity import GENESIS_FILE, RESTORED_FILE

# Format 2 adds compressed log files. A backup without any is still written in format 1.
# Format 3, the archive, adds epochs.
_FORMATS: Final = (1, 2, 3)
_FIRST_SEQUENCE: Final = slice(16, 24)  # in the block header
# What an interrupted `Backup.create` can leave behind.
_LEFTOVERS: Final = (GENESIS_FILE, "genesis.new", "backup.new")
# Name suffixes of private key files.
_OF_KEYS: Final = (".seed", ".key", "-key.pem")
_SEED_BYTES: Final = 32


class BackupError(NodeError):
    """A backup is missing, corrupt or cannot be extended."""


class LaterFormatError(BackupError):
    """A later release wrote the backup."""


class DamagedBackupError(BackupError):
    """A file of a backup is missing or does not match its checksum."""


@dataclass(frozen=True, slots=True)
class LastEpoch:
    """The number and hex name of an archive's last epoch, and the size of all epochs' files."""

    number: int = 0
    name: str = ""
    size_bytes: int = 0

    def __post_init__(self) -> None:
        require_uint("epoch number", self.number, MAX_U64)
        require_uint("epoch size", self.size_bytes, MAX_U64)
        require_length("epoch name", bytes.fromhex(self.name), HASH_BYTES if self.number else 0)


@dataclass(frozen=True, slots=True)
class Manifest:
    """The backup manifest, stored as `backup.json`.

    Attributes:
        parts: The log files, in log order.
        tree: The log tree after the last block.
        next_sequence: The sequence number after the last record.
        next_timestamp_ns: The earliest timestamp that the next block may have.
        rules_version: The rules version of the last block.
        checkpoint: The signed checkpoint for `tree`. Empty if the backup is empty.
        members: The hex-encoded MEMBERS records that changed the membership.
        signers: How many of `members` lead to the membership that signed the checkpoint.
        epoch: The last epoch, or None before format 3. `parts` starts at or before its end.
        retired: The slots of the log files that were last dropped, which a reader may still need.
        restore_count: In format 3, how many restores the nodes reported with this log, if known.
    """

    parts: tuple[LogFileEntry, ...] = ()
    tree: Frontier = field(default_factory=Frontier)
    next_sequence: int = 1
    next_timestamp_ns: int = 0
    rules_version: int = rules.FIRST
    checkpoint: str = ""
    members: tuple[str, ...] = ()
    signers: int = 0
    epoch: LastEpoch | None = None
    retired: tuple[int, ...] = ()
    restore_count: int | None = None

    def __post_init__(self) -> None:
        require_uint("next_sequence", self.next_sequence, MAX_U64, 1)
        require_uint("next_timestamp_ns", self.next_timestamp_ns, MAX_U64)
        require_uint("rules_version", self.rules_version, rules.NEWEST, rules.FIRST)
        require_uint("signers", self.signers, len(self.members))
        if self.restore_count is not None:
            require_uint("restore_count", self.restore_count, MAX_U64)

    def membership(self, genesis: Genesis, changes: int | None = None) -> Membership:
        """Returns the membership after the first `changes` changes (default: all).

        Raises:
            LedgerError: The MEMBERS records are invalid.
        """
        membership = Membership.from_genesis(genesis)
        for record in self.members[:changes]:
            membership = membership.after(Members.decode(bytes.fromhex(record)))
        return membership

    @property
    def size_bytes(self) -> int:
        """The size of the log files before compression, plus the stored size of the epochs."""
        return sum(each.size_bytes for each in self.parts) + (self.epoch or LastEpoch()).size_bytes

    def encode(self) -> bytes:
        peaks = [peak.hex() for peak in self.tree.peaks]
        content: dict[str, object] = {
            "format": 2 if any(part.gzip for part in self.parts) else 1,
            "next_sequence": self.next_sequence,
            "next_timestamp_ns": self.next_timestamp_ns,
            "rules_version": self.rules_version,
            "tree": {"size": self.tree.size, "peaks": peaks},
            "checkpoint": self.checkpoint,
            "members": self.members,
            "signers": self.signers,
            "parts": [
                {key: x for key, x in asdict(part).items() if x or key not in {"gzip", "slot"}}
                for part in self.parts
            ],
        }
        if self.epoch is not None:
            content |= {"format": 3, "epoch": asdict(self.epoch), "retired": self.retired}
            content["restore_count"] = self.restore_count
        return json.dumps(content, indent=1).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parses a manifest, raising BackupError if it is malformed or unsupported."""
        try:
            content: dict[str, Any] = json.loads(data)
            if content["format"] not in _FORMATS:
                raise LaterFormatError(
                    f"unsupported backup format {content['format']}: it was created by a later "
                    "release"
                )
            if content["rules_version"] > rules.NEWEST:
                raise LaterFormatError(rules.describe_unknown(content["rules_version"]))
            peaks = tuple(map(bytes.fromhex, content["tree"]["peaks"]))
            return cls(
                tuple(LogFileEntry(**part) for part in content["parts"]),
                Frontier(content["tree"]["size"], peaks),
                content["next_sequence"],
                content["next_timestamp_ns"],
                content["rules_version"],
                str(content["checkpoint"]),
                tuple(map(str, content["members"])),
                content["signers"],
                LastEpoch(**content["epoch"]) if content["format"] == 3 else None,
                tuple(map(int, content.get("retired", ()))),
                content.get("restore_count"),
            )
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
            raise BackupError(f"{CONTENTS_FILE} is corrupt: {error}") from error


def require_known_format(manifest: bytes | None) -> None:
    """Raises `LaterFormatError` for a later release's manifest. Its genesis may seem corrupt."""
    try:
        Manifest.decode(manifest or b"")
    except LaterFormatError:
        raise
    except BackupError:
        return


class Backup:
    """An existing backup in `storage`, with its manifest in `contents`.

    Methods that access the storage may also raise `StorageError` or `OSError`.
    """

    def __init__(self, storage: Storage | Path) -> None:
        """Loads the genesis and the manifest, without reading any block.

        Raises:
            BackupError: The backup is missing or corrupt.
        """
        self.storage = DirectoryStorage(storage) if isinstance(storage, Path) else storage
        self._digests: dict[tuple[LogFileEntry, ...], bytes] = {}
        self._epochs = Epochs(self.storage.read_range, [])
        self._kept_evidence: dict[FileKind, Evidence] = {}
        self._copies: DirectoryStorage | None = None
        try:
            self.genesis = Genesis.decode(self._read(GENESIS_FILE))
        except LedgerError as error:
            require_known_format(self.storage.read(CONTENTS_FILE))
            raise BackupError(f"{GENESIS_FILE} is corrupt: {error}") from error
        self.contents = Manifest.decode(self._read(CONTENTS_FILE))

    @classmethod
    def create(cls, storage: Storage | Path, genesis: Genesis) -> Self:
        """Creates an empty backup in a new or empty location.

        Raises:
            BackupError: The location is not empty.
        """
        storage = DirectoryStorage(storage) if isinstance(storage, Path) else storage
        with storage.lock():
            if (
                storage.read(CONTENTS_FILE) is not None
                or any(name not in _LEFTOVERS for name in storage.names())
                or storage.read(GENESIS_FILE) not in {None, genesis.encode()}
            ):
                raise BackupError(f"{storage} is not empty and does not contain a backup")
            storage.write(GENESIS_FILE, genesis.encode())
            storage.write(CONTENTS_FILE, Manifest(rules_version=genesis.rules_version).encode())
        return cls(storage)

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Locks the backup for writing, and reloads `contents`, which may be outdated by then."""
        with self.storage.lock():
            self.contents = Manifest.decode(self._read(CONTENTS_FILE))
            yield

    @contextmanager
    def pinned(self) -> Iterator[None]:
        """Reads from temporary copies of the open epoch's files, whose names a writer reuses.

        This may advance `contents`.
        """
        with tempfile.TemporaryDirectory() as directory:
            self._copies = DirectoryStorage(Path(directory))
            try:
                while not self._copy_open_files(self._copies):
                    self.contents = Manifest.decode(self._read(CONTENTS_FILE))
                yield
            finally:
                self._copies = None

    def _copy_open_files(self, copies: DirectoryStorage) -> bool:
        """Returns False if a writer has dropped or merged one of the files meanwhile."""
        for part in (each for each in self.contents.parts if each.slot):
            with (
                copies.edit(part.name, is_new=True) as copy,
                suppress(FileNotFoundError),
                self.storage.open(part.name) as file,
            ):
                shutil.copyfileobj(file, copy)
            try:
                self.verify(part)
            except DamagedBackupError:
                if part not in Manifest.decode(self._read(CONTENTS_FILE)).parts:
                    return False
                raise
        return True

    def open(self, name: str) -> IO[bytes]:
        """Opens a log file for reading."""
        is_copied = name.startswith("open/")
        return (self._copies if self._copies and is_copied else self.storage).open(name)

    @property
    def epochs(self) -> Epochs:
        """The epochs that `contents` names. Raises `DamagedBackupError`."""
        last = self.contents.epoch or LastEpoch()
        if (name := bytes.fromhex(last.name) or Summary().name) != self._epochs.end.name:
            with self.reading():
                self._epochs = Epochs.load(self.storage.read_range, last.number, name)
        return self._epochs

    @epochs.setter
    def epochs(self, epochs: Epochs) -> None:
        self._epochs = epochs

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Converts the errors of damaged files to `DamagedBackupError`."""
        try:
            yield
        except LogFileError as error:
            raise DamagedBackupError(str(error)) from error
        except DamagedFileError as error:
            if self.lost.covers(error.path):
                raise BackupError(
                    f"{error.path} was declared lost, so the log can be read only from a later "
                    "snapshot. Audit it with --from-epoch, and give each node an [archive] section"
                ) from error
            raise DamagedBackupError(
                f"{error}. Run `tallystick backup {self.storage} --repair` to replace the file"
            ) from error

    @property
    def lost(self) -> LostHistory:
        return LostHistory.read(self.storage)

    def scrub(self, number: int, skipped_count: int = 0) -> Iterator[int]:
        """Verifies an epoch's file and then its snapshot, yielding the size of each chunk.

        It skips the first `skipped_count` chunks, counted across both files, so that an interrupted
        scrub can resume.

        Raises:
            DamagedBackupError: A file is damaged, and was not declared lost.
        """
        with self.reading():
            try:
                for path, name in self.epochs.paths(number):
                    self.storage.evict(path)
                    file = TableFile(self.storage.read_range, path, name)
                    yield from file.scrub(skipped_count)
                    skipped_count = max(0, skipped_count - file.chunk_count)
            except DamagedFileError as error:
                if not self.lost.covers(error.path):
                    raise

    def keep(self, evidence: Evidence) -> None:
        """Stores an archive's immutable copy of a small file. Call it before writing that file."""
        if self.contents.epoch is not None and self._kept_evidence.get(evidence.kind) != evidence:
            evidence.store(self.storage)
            self._kept_evidence[evidence.kind] = evidence

    def _read(self, name: str) -> bytes:
        content = self.storage.read(name)
        if content is None:
            raise BackupError(f"no backup found in {self.storage}")
        return content

    def write_restorations(self, notes: Sequence[Note]) -> None:
        """Stores the ledger's restore decisions. The last one may still lack signatures."""
        self.storage.write(RESTORED_FILE, encode_all(notes).encode())

    @property
    def restorations(self) -> tuple[Note, ...]:
        """The ledger's restore decisions, oldest first. The last one may still lack signatures.

        A decision is left out if the nodes have gone on without it, as after a rehearsal.

        Raises:
            BackupError: The restorations file is corrupt.
        """
        notes = parse_decisions(self.storage.read(RESTORED_FILE), self.genesis)
        contents, count = self.contents, self.contents.restore_count
        if count is not None and count < len(notes):
            first = Restoration.parse(notes[count].text)
            if first.size < contents.tree.size and first.time_ns < contents.next_timestamp_ns:
                return notes[:count]
        return notes

    def signed_checkpoint(self, genesis: Genesis | None = None) -> Endorsement | None:
        """Verifies and returns the backup's signed checkpoint, or None if it has none.

        `genesis` is from a trusted source, and defaults to the backup's own copy.

        Raises:
            BackupError: The checkpoint is not validly signed, or is for a different log.
        """
        if not self.contents.checkpoint:
            return None
        try:
            trusted, note = genesis or self.genesis, Note.parse(self.contents.checkpoint)
            membership = self.contents.membership(trusted, self.contents.signers)
            found = checkpoints.check(note, trusted, membership)
        except LedgerError as error:
            raise BackupError(f"invalid checkpoint in {CONTENTS_FILE}: {error}") from error
        tree = self.contents.tree
        if (found.checkpoint.size, found.checkpoint.root) != (tree.size, tree.root()):
            raise BackupError(
                f"the log tree in {CONTENTS_FILE} does not match the checkpoint that nodes signed"
            )
        return found

    def private_keys(self) -> list[str]:
        """Returns files that look like private keys, which a user may have copied in."""
        return sorted(name for name in self.storage.names() if name.endswith(_OF_KEYS))

    def verify_checksums(self, epochs: Iterable[int] | None = None) -> None:
        """Verifies the log files, and the files of the given epochs (default: all).

        Raises:
            DamagedBackupError: A file is missing or was modified.
        """
        for part in parts_from(self.contents.parts, self.epochs.end.next_sequence):
            self.verify(part)
        for number in range(1, len(self.epochs.summaries) + 1) if epochs is None else epochs:
            sum(self.scrub(number))

    def require_files(self) -> None:
        """Raises `DamagedBackupError` if a file is missing, without reading the others."""
        names = set(self.storage.names())
        for part in self.contents.parts:
            if part.name not in names:
                self.verify(part)
        for number in self.missing_epochs(names):
            sum(self.scrub(number))

    def missing_epochs(self, paths: Collection[str]) -> set[int]:
        """Returns the epochs of which a listing lacks a file that was not declared lost."""
        epochs, lost = self.epochs, self.lost
        snapshots = lost.snapshots.union(x for x, _, _ in files_of_kind(paths, FileKind.SNAPSHOT))
        return {
            number
            for number, summary in enumerate(epochs.summaries, 1)
            if epochs.path(number)[0] not in paths
            or (summary.has_snapshot and number not in snapshots)
        } - lost.epochs

    def verify(self, part: LogFileEntry) -> None:
        """Verifies one log file against its checksum.

        Raises:
            DamagedBackupError: The file is missing or was modified.
        """
        try:
            with self.open(part.name) as file:
                log_files.verify(file, part)
        except OSError as error:
            raise self.damage_error(part, log_files.unreadable_file_error(part, error)) from error
        except LogFileError as error:
            raise self.damage_error(part, error) from error

    def damage_error(self, part: LogFileEntry, cause: LogFileError) -> DamagedBackupError:
        """Returns an error that says where the damage in a file starts, and how to repair it."""
        return DamagedBackupError(
            f"{cause}. The damage starts {self._describe_damage(part)}. Run `tallystick backup "
            f"{self.storage} --repair` to fetch the file again"
        )

    def _describe_damage(self, part: LogFileEntry) -> str:
        """Describes the position of the first invalid block in a damaged file."""
        genesis, sequence, timestamp_ns, left = (
            self.genesis,
            part.first_sequence,
            0,
            part.size_bytes,
        )
        joined = JoinedFiles(self, [part])
        with suppress(LogFileError, AuditError, ValueError), closing(joined):
            for block in FileBlocks(joined):
                check = check_block(
                    block,
                    ledger_id=genesis.ledger_id,
                    max_lifetime_ns=genesis.max_lifetime_ns,
                    next_sequence=sequence,
                    min_timestamp_ns=timestamp_ns,
                    rules_version=block_header(block).rules_version,
                    operators=genesis.operators,
                    operator_quorum=genesis.operator_quorum,
                    seed=secrets.token_bytes(_SEED_BYTES),
                )
                if check.code:
                    break
                sequence, timestamp_ns = check.next_sequence, check.min_next_timestamp_ns
                left -= len(block)
                if left <= 0:  # no signature covers the changed bytes, such as a block's time
                    return f"at or after record {part.first_sequence:,}"
        return f"at record {sequence:,}"

    @contextmanager
    def log(self) -> Iterator[JoinedFiles]:
        """Opens the backup's log files after its last epoch, if any, as a single readable stream.

        Raises:
            DamagedBackupError: A file cannot be read, or the log differs from an earlier pass over
                it. Whoever controls the storage thus cannot swap the log after it was audited.
        """
        parts = parts_from(self.contents.parts, self.epochs.end.next_sequence)
        with self.reading(), closing(JoinedFiles(self, parts)) as joined:
            yield joined
        if (digest := joined.digest) and self._digests.setdefault(parts, digest) != digest:
            raise DamagedBackupError("the log files changed while they were being read")

    @contextmanager
    def blocks(self, after_epoch: int = 0) -> Iterator[Iterator[bytes]]:
        """Opens the blocks that follow an epoch, or all blocks, with the guarantees of `log`."""
        with self.log() as joined:
            newer = blocks_from(FileBlocks(joined), self.epochs.end.next_sequence)
            yield chain(self.epochs.blocks(after_epoch), newer)


def parts_from(parts: tuple[LogFileEntry, ...], sequence: int) -> tuple[LogFileEntry, ...]:
    """Returns the log files without those that end before a record."""
    return parts[max(bisect_right(parts, sequence, key=lambda x: x.first_sequence) - 1, 0) :]


def blocks_from(blocks: Iterable[bytes], sequence: int) -> Iterator[bytes]:
    """Skips the blocks that start before a record."""
    return dropwhile(lambda x: int.from_bytes(x[_FIRST_SEQUENCE], "little") < sequence, blocks)


def is_backup(directory: Path) -> bool:
    return (directory / CONTENTS_FILE).is_file()


def parse_decisions(content: bytes | None, genesis: Genesis) -> tuple[Note, ...]:
    """Parses `RESTORED`, and verifies the signatures of all decisions but the last.

    Whether the signers were in office is known only after a replay. Raises `BackupError`.
    """
    try:
        # Operators send the file to each other, which may change its line endings.
        notes = parse_all((content or b"").decode().replace("\r\n", "\n"))
        check_all_signatures(notes[:-1], genesis)
        for last in notes[-1:]:
            Restoration.parse(last.text)
    except ValueError as error:
        raise BackupError(f"{RESTORED_FILE} is corrupt: {error}") from error
    return notes
