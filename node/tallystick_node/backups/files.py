"""The layout of a backup: a manifest and a series of log files.

| file | contents |
|---|---|
| genesis.bin | the ledger's genesis |
| log/NUMBER.log.gz | compressed blocks (format.md section 8), from this sequence number |
| log/NUMBER.log | the same without compression, as written in format 1 |
| backup.json | the manifest: file lengths and SHA-256, the log tree, and its signed checkpoint |
| RESTORED | the ledger's restorations, if any (governance/restore.py) |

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
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from tallystick_core import block_header, check_block

from tallystick_ledger import rules
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import check_all, encode_all, parse_all
from tallystick_ledger.ids import require_uint
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Endorsement
from tallystick_ledger.proofs.merkle import Frontier
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import Members
from tallystick_node.admin.audit import AuditError, FileBlocks
from tallystick_node.backups import log_files
from tallystick_node.backups.log_files import JoinedFiles, LogFileEntry, LogFileError
from tallystick_node.backups.storage import DirectoryStorage, Storage
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import GENESIS_FILE, RESTORED_FILE

CONTENTS_FILE: Final = "backup.json"
# Format 2 adds compressed log files. A backup without any is still written in format 1.
_FORMATS: Final = (1, 2)
# What an interrupted `Backup.create` can leave behind.
_LEFTOVERS: Final = (GENESIS_FILE, "genesis.new", "backup.new")
# Name suffixes of private key files.
_OF_KEYS: Final = (".seed", ".key", "-key.pem")
_SEED_BYTES: Final = 32


class BackupError(NodeError):
    """A backup is missing, corrupt or cannot be extended."""


class DamagedBackupError(BackupError):
    """A log file of a backup is missing or does not match its checksum."""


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
    """

    parts: tuple[LogFileEntry, ...] = ()
    tree: Frontier = field(default_factory=Frontier)
    next_sequence: int = 1
    next_timestamp_ns: int = 0
    rules_version: int = rules.FIRST
    checkpoint: str = ""
    members: tuple[str, ...] = ()
    signers: int = 0

    def __post_init__(self) -> None:
        require_uint("next_sequence", self.next_sequence, MAX_U64, 1)
        require_uint("next_timestamp_ns", self.next_timestamp_ns, MAX_U64)
        require_uint("rules_version", self.rules_version, rules.NEWEST, rules.FIRST)
        require_uint("signers", self.signers, len(self.members))

    def membership(self, genesis: Genesis, changes: int | None = None) -> Membership:
        """Returns the membership after the first `changes` changes (default: all).

        Raises:
            LedgerError: The MEMBERS records are invalid.
        """
        membership = Membership.from_genesis(genesis)
        for record in self.members[:changes]:
            membership = membership.after(Members.decode(bytes.fromhex(record)))
        return membership

    def encode(self) -> bytes:
        peaks = [peak.hex() for peak in self.tree.peaks]
        content = {
            "format": 2 if any(part.gzip for part in self.parts) else 1,
            "next_sequence": self.next_sequence,
            "next_timestamp_ns": self.next_timestamp_ns,
            "rules_version": self.rules_version,
            "tree": {"size": self.tree.size, "peaks": peaks},
            "checkpoint": self.checkpoint,
            "members": self.members,
            "signers": self.signers,
            "parts": [
                {key: value for key, value in asdict(part).items() if value is not False}
                for part in self.parts
            ],
        }
        return json.dumps(content, indent=1).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parses a manifest, raising BackupError if it is malformed or unsupported."""
        try:
            content: dict[str, Any] = json.loads(data)
            if content["format"] not in _FORMATS:
                raise BackupError(
                    f"unsupported backup format {content['format']}: it was created by a later "
                    "release"
                )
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
            )
        except (ValueError, KeyError, TypeError) as error:
            raise BackupError(f"{CONTENTS_FILE} is corrupt: {error}") from error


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
        try:
            self.genesis = Genesis.decode(self._read(GENESIS_FILE))
        except LedgerError as error:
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

        Raises:
            BackupError: The restorations file is corrupt.
        """
        content = self.storage.read(RESTORED_FILE)
        try:
            notes = () if content is None else parse_all(_decode_text(content))
            check_all(notes[:-1], self.genesis)
        except ValueError as error:
            raise BackupError(f"{RESTORED_FILE} is corrupt: {error}") from error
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

    def verify_checksums(self) -> None:
        """Verifies every log file against its checksum.

        Raises:
            DamagedBackupError: A file is missing or was modified.
        """
        for part in self.contents.parts:
            self.verify(part)

    def require_files(self) -> None:
        """Raises `DamagedBackupError` if a log file is missing, without reading the others."""
        names = set(self.storage.names())
        for part in self.contents.parts:
            if part.name not in names:
                self.verify(part)

    def verify(self, part: LogFileEntry) -> None:
        """Verifies one log file against its checksum.

        Raises:
            DamagedBackupError: The file is missing or was modified.
        """
        try:
            with self.storage.open(part.name) as file:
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
        joined = JoinedFiles(self.storage, [part])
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
        """Opens the backup's log files as a single readable stream.

        Raises:
            DamagedBackupError: A file cannot be read, or the log differs from an earlier pass over
                it. Whoever controls the storage thus cannot swap the log after it was audited.
        """
        parts = self.contents.parts
        try:
            with closing(JoinedFiles(self.storage, parts)) as joined:
                yield joined
        except LogFileError as error:
            raise DamagedBackupError(str(error)) from error
        if (digest := joined.digest) and self._digests.setdefault(parts, digest) != digest:
            raise DamagedBackupError("the log files changed while they were being read")


def is_backup(directory: Path) -> bool:
    return (directory / CONTENTS_FILE).is_file()


def _decode_text(content: bytes) -> str:
    """Decodes a file that operators send to each other, which may change its line endings."""
    return content.decode().replace("\r\n", "\n")
