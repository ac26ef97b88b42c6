"""The on-disk layout of a backup: a manifest and a series of log files.

| file | contents |
|---|---|
| genesis.bin | the ledger's genesis |
| log/NUMBER.log | concatenated blocks (format.md section 8), from this sequence number |
| backup.json | the manifest: file lengths and SHA-256, the log tree, and its signed checkpoint |
| RESTORED | the ledger's restorations, if any (governance/restore.py) |

The manifest defines what the backup contains, and is replaced atomically. Only the last log file
grows; full files are immutable. An interrupted run or a power failure leaves extra bytes after the
recorded end, which the next run overwrites.

Incoming blocks are validated as a node would validate them: layout, sequence numbers, timestamps
and signatures. They are committed once `keep` has verified that nodes signed the log tree that ends
with them, and has read the file back from disk.

An attacker who edits the files can also edit the hashes in the manifest, but cannot forge the
signed checkpoint. `audit` and `restore` verify the log against that checkpoint, regardless of the
hashes.
"""

import hashlib
import json
import secrets
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, Self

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
from tallystick_node.directory_sync import is_unused, replace_file
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import GENESIS_FILE, RESTORED_FILE

if TYPE_CHECKING:
    from hashlib import _Hash

CONTENTS_FILE: Final = "backup.json"
LOG_DIRECTORY: Final = "log"
FORMAT: Final = 1
# Limits the file size, because every run rereads the last file.
PART_BYTES: Final = 256 * 1024 * 1024
# Name suffixes of private key files.
_OF_KEYS: Final = (".seed", ".key", "-key.pem")
_CHUNK_BYTES: Final = 1024 * 1024
_SEED_BYTES: Final = 32


class BackupError(NodeError):
    """A backup is missing, corrupt or cannot be extended."""


class DamagedBackupError(BackupError):
    """A log file of a backup is missing or does not match its checksum."""


@dataclass(frozen=True, slots=True)
class Part:
    """The manifest entry for one log file of a backup. The file is named after `first_sequence`.

    The size and the hex SHA-256 cover the committed bytes.
    """

    first_sequence: int
    size_bytes: int
    sha256: str

    def __post_init__(self) -> None:
        require_uint("first_sequence", self.first_sequence, MAX_U64, 1)
        require_uint("size_bytes", self.size_bytes, MAX_U64)

    @property
    def name(self) -> str:
        return f"{LOG_DIRECTORY}/{self.first_sequence:020}.log"


@dataclass(frozen=True, slots=True)
class Contents:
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

    parts: tuple[Part, ...] = ()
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
            "format": FORMAT,
            "next_sequence": self.next_sequence,
            "next_timestamp_ns": self.next_timestamp_ns,
            "rules_version": self.rules_version,
            "tree": {"size": self.tree.size, "peaks": peaks},
            "checkpoint": self.checkpoint,
            "members": self.members,
            "signers": self.signers,
            "parts": [asdict(part) for part in self.parts],
        }
        return json.dumps(content, indent=1).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parses a manifest, raising BackupError if it is malformed or unsupported."""
        try:
            content: dict[str, Any] = json.loads(data)
            if content["format"] != FORMAT:
                raise BackupError(
                    f"unsupported backup format {content['format']}: it was created by a later "
                    "release"
                )
            peaks = tuple(map(bytes.fromhex, content["tree"]["peaks"]))
            return cls(
                tuple(Part(**part) for part in content["parts"]),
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
    """An existing backup directory, with its manifest in `contents`."""

    def __init__(self, directory: Path) -> None:
        """Loads the genesis and the manifest, without reading any block.

        Raises:
            BackupError: The backup is missing or corrupt.
        """
        self.directory = directory
        try:
            self.genesis = Genesis.decode((directory / GENESIS_FILE).read_bytes())
            self.contents = Contents.decode((directory / CONTENTS_FILE).read_bytes())
        except FileNotFoundError as error:
            raise BackupError(f"no backup found in {directory}") from error
        except LedgerError as error:
            raise BackupError(f"{GENESIS_FILE} is corrupt: {error}") from error

    @classmethod
    def create(cls, directory: Path, genesis: Genesis) -> Self:
        """Creates an empty backup in a new or empty directory.

        Raises:
            BackupError: The directory is not empty.
            OSError: The backup cannot be written.
        """
        if not is_unused(directory):
            raise BackupError(f"{directory} is not empty and does not contain a backup")
        (directory / LOG_DIRECTORY).mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(directory / GENESIS_FILE, genesis.encode())
        empty = Contents(rules_version=genesis.rules_version)
        replace_file(directory / CONTENTS_FILE, empty.encode())
        return cls(directory)

    def write_restorations(self, notes: Sequence[Note]) -> None:
        """Stores the ledger's restore decisions. The last one may still lack signatures."""
        replace_file(self.directory / RESTORED_FILE, encode_all(notes).encode())

    @property
    def restorations(self) -> tuple[Note, ...]:
        """The ledger's restore decisions, oldest first. The last one may still lack signatures.

        Raises:
            BackupError: The restorations file is corrupt.
        """
        path = self.directory / RESTORED_FILE
        try:
            notes = parse_all(path.read_text(encoding="utf-8")) if path.exists() else ()
            check_all(notes[:-1], self.genesis)
        except ValueError as error:
            raise BackupError(f"{RESTORED_FILE} is corrupt: {error}") from error
        return notes

    def signed(self, genesis: Genesis | None = None) -> Endorsement | None:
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

    def private_keys(self) -> list[Path]:
        """Returns files that look like private keys, which a user may have copied in."""
        found = (path for path in self.directory.rglob("*") if path.name.endswith(_OF_KEYS))
        return sorted(path.relative_to(self.directory) for path in found)

    def read_back(self, on_read: Callable[[int], None] = lambda _: None) -> None:
        """Verifies every log file against its checksum.

        Args:
            on_read: Called with the number of bytes read since the last call.

        Raises:
            DamagedBackupError: A file is missing or was modified.
        """
        for part in self.contents.parts:
            self.verify(part, on_read)

    def verify(self, part: Part, on_read: Callable[[int], None] = lambda _: None) -> "_Hash":
        """Verifies one log file against its checksum, and returns its hash object.

        Raises:
            DamagedBackupError: The file is missing or was modified.
        """
        try:
            found = hash_of(self.directory / part.name, part.size_bytes, on_read)
        except BackupError as error:
            why = str(error)
        else:
            if found.hexdigest() == part.sha256:
                return found
            why = f"{part.name} is corrupt: checksum mismatch"
        raise DamagedBackupError(
            f"{why}. The damage starts {self._damage_in(part)}. Run `tallystick backup "
            f"{self.directory} --repair` to fetch the file again"
        )

    def _damage_in(self, part: Part) -> str:
        """Describes the position of the first invalid block in a damaged file."""
        genesis, sequence, timestamp_ns, left = (
            self.genesis,
            part.first_sequence,
            0,
            part.size_bytes,
        )
        path = self.directory / part.name
        with suppress(OSError, AuditError, ValueError), path.open("rb") as file:
            for block in FileBlocks(file):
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
    def log(self) -> Iterator["JoinedFiles"]:
        """Opens the backup's log files as a single readable stream."""
        paths = [(self.directory / part.name, part.size_bytes) for part in self.contents.parts]
        joined = JoinedFiles(paths)
        try:
            yield joined
        finally:
            joined.close()


def is_backup(directory: Path) -> bool:
    return (directory / CONTENTS_FILE).is_file()


class JoinedFiles:
    """A seekable view of several files concatenated, with one file open at a time."""

    def __init__(self, files: Iterable[tuple[Path, int]]) -> None:
        """Accepts the path of each file and the number of bytes to use from it."""
        self._paths: list[Path] = []
        self._starts = [0]
        for path, size_bytes in files:
            self._paths.append(path)
            self._starts.append(self._starts[-1] + size_bytes)
        self._at = 0
        self._open: tuple[int, IO[bytes]] | None = None

    def seek(self, at: int) -> int:
        self._at = at
        return at

    def read(self, size: int) -> bytes:
        """Reads up to `size` bytes, crossing file boundaries as needed."""
        found = b""
        while len(found) < size and self._at < self._starts[-1]:
            number = bisect_right(self._starts, self._at) - 1
            file = self._file(number)
            file.seek(self._at - self._starts[number])
            part = file.read(min(size - len(found), self._starts[number + 1] - self._at))
            if not part:
                break  # the file was truncated, so the caller sees a short read
            found += part
            self._at += len(part)
        return found

    @property
    def position(self) -> int:
        return self._at

    def close(self) -> None:
        if self._open is not None:
            self._open[1].close()
            self._open = None

    def _file(self, number: int) -> IO[bytes]:
        if self._open is None or self._open[0] != number:
            self.close()
            self._open = (number, self._paths[number].open("rb"))
        return self._open[1]


def hash_of(
    path: Path, size_bytes: int, on_read: Callable[[int], None] = lambda _: None
) -> "_Hash":
    """Returns the SHA-256 hash object of a file's first `size_bytes` bytes.

    Raises:
        BackupError: The file cannot be read or is too short.
    """
    found, left = hashlib.sha256(), size_bytes
    try:
        with path.open("rb") as file:
            while left and (chunk := file.read(min(left, _CHUNK_BYTES))):
                found.update(chunk)
                left -= len(chunk)
                on_read(len(chunk))
    except OSError as error:
        raise BackupError(f"failed to read {path}: {error.strerror}") from error
    if left:
        raise BackupError(f"{path} is truncated: {left:,} bytes are missing")
    return found
