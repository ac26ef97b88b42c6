"""A back-up's directory: the log in a few large files, and what of it is whole.

| in the directory | what |
|---|---|
| genesis.bin | the ledger's genesis |
| log/NUMBER.log | blocks back to back (format.md section 8), from this sequence number on |
| backup.json | the files' lengths and SHA-256, the log tree at their end, and who has signed that |
| RESTORED | the ledger's restorations, if there were any (governance/restore.py) |

Theory of operation
-------------------
`backup.json` decides what is in a back-up, and is replaced as a whole. Only the last file grows; a
full one never changes again. So a run that ends halfway, or a power cut, leaves some bytes behind
the end that is known, and the next run writes over them.

Blocks are checked as they come: layout, numbers, times and signatures, as a node checks them. They
count once `keep` has found that nodes have signed the very log tree that ends with them, and has
read the file back from the disk.

Somebody who edits these files can also edit the hashes in `backup.json`, but not what nodes have
signed. `audit` and `restore` compare the log with that, whatever the hashes say.
"""

import hashlib
import json
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, Self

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
from tallystick_ledger.proofs.notes import Note
from tallystick_ledger.records import Members
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import GENESIS_FILE, RESTORED_FILE

if TYPE_CHECKING:
    from hashlib import _Hash

CONTENTS_FILE: Final = "backup.json"
LOG_DIRECTORY: Final = "log"
FORMAT: Final = 1
# A run reads the last file once more, so it has a bound.
PART_BYTES: Final = 256 * 1024 * 1024
# How the names of files with private keys end.
_OF_KEYS: Final = (".seed", ".key", "-key.pem")
_CHUNK_BYTES: Final = 1024 * 1024
_SEED_BYTES: Final = 32


class BackupError(NodeError):
    """A back-up, or what was to be added to it, is not what it has to be."""


@dataclass(frozen=True, slots=True)
class Part:
    """One file of the log.

    Attributes:
        first_sequence: Sequence number of its first record; gives its name.
        size_bytes: How many of its bytes count.
        sha256: Over these, in hexadecimal.
    """

    first_sequence: int
    size_bytes: int
    sha256: str

    def __post_init__(self) -> None:
        """Raises FieldError for a value that no file has."""
        require_uint("first_sequence", self.first_sequence, MAX_U64, 1)
        require_uint("size_bytes", self.size_bytes, MAX_U64)

    @property
    def name(self) -> str:
        """Its path in the back-up."""
        return f"{LOG_DIRECTORY}/{self.first_sequence:020}.log"


@dataclass(frozen=True, slots=True)
class Contents:
    """What a back-up has for certain.

    Attributes:
        parts: Its files, in the order of the log.
        tree: The log tree at their end.
        next_sequence: The record after the last one.
        next_timestamp_ns: Smallest timestamp that the next block may have.
        rules_version: That of the last block.
        checkpoint: What nodes have signed of this tree; empty for an empty back-up.
        members: MEMBERS records that have changed who the nodes are, in hexadecimal.
        signers: How many of these there were for the nodes that signed the checkpoint.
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
        """Raises FieldError for a value that no log has."""
        require_uint("next_sequence", self.next_sequence, MAX_U64, 1)
        require_uint("next_timestamp_ns", self.next_timestamp_ns, MAX_U64)
        require_uint("rules_version", self.rules_version, rules.NEWEST, rules.FIRST)
        require_uint("signers", self.signers, len(self.members))

    def membership(self, genesis: Genesis, changes: int | None = None) -> Membership:
        """Returns who the nodes are at the end, or were after so many changes.

        Raises:
            LedgerError: The records make no sense.
        """
        membership = Membership.from_genesis(genesis)
        for record in self.members[:changes]:
            membership = membership.after(Members.decode(bytes.fromhex(record)))
        return membership

    def encode(self) -> bytes:
        """Returns the content of `backup.json`."""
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
        """Reads what `encode` wrote.

        Raises:
            BackupError: It is damaged, or of a later release.
        """
        try:
            content: dict[str, Any] = json.loads(data)
            if content["format"] != FORMAT:
                raise BackupError(f"it has format {content['format']}, made by a later release")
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
            raise BackupError(f"{CONTENTS_FILE} is damaged: {error}") from error


class Backup:
    """A back-up that is there.

    Attributes:
        directory: Where.
        genesis: Of its ledger.
        contents: What it has.
    """

    def __init__(self, directory: Path) -> None:
        """Reads what the back-up says of itself; looks at no block.

        Raises:
            BackupError: There is none, or it is damaged.
        """
        self.directory = directory
        try:
            self.genesis = Genesis.decode((directory / GENESIS_FILE).read_bytes())
            self.contents = Contents.decode((directory / CONTENTS_FILE).read_bytes())
        except FileNotFoundError as error:
            raise BackupError(f"there is no back-up in {directory}") from error
        except LedgerError as error:
            raise BackupError(f"{GENESIS_FILE} is damaged: {error}") from error

    @classmethod
    def create(cls, directory: Path, genesis: Genesis) -> Self:
        """Makes an empty back-up.

        Raises:
            BackupError: The directory holds anything at all.
            OSError: It cannot be written.
        """
        if directory.exists() and any(directory.iterdir()):
            raise BackupError(f"{directory} is not empty, and holds no back-up")
        (directory / LOG_DIRECTORY).mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(directory / GENESIS_FILE, genesis.encode())
        empty = Contents(rules_version=genesis.rules_version)
        replace_file(directory / CONTENTS_FILE, empty.encode())
        return cls(directory)

    def write_restorations(self, notes: Sequence[Note]) -> None:
        """Writes the ledger's restorations, the last of which may lack signatures."""
        replace_file(self.directory / RESTORED_FILE, encode_all(notes).encode())

    @property
    def restorations(self) -> tuple[Note, ...]:
        """Those of the ledger, the last of which may lack signatures.

        Raises:
            BackupError: The file is damaged.
        """
        path = self.directory / RESTORED_FILE
        try:
            notes = parse_all(path.read_text(encoding="utf-8")) if path.exists() else ()
            check_all(notes[:-1], self.genesis)
        except ValueError as error:
            raise BackupError(f"{RESTORED_FILE} is damaged: {error}") from error
        return notes

    def signed(self, genesis: Genesis | None = None) -> Endorsement | None:
        """Who has signed the log that it has; None if it is empty.

        Args:
            genesis: Of the ledger, from a source that is trusted; None for the back-up's own.

        Raises:
            BackupError: Nobody has, or not this log.
        """
        if not self.contents.checkpoint:
            return None
        try:
            trusted, note = genesis or self.genesis, Note.parse(self.contents.checkpoint)
            membership = self.contents.membership(trusted, self.contents.signers)
            found = checkpoints.check(note, trusted, membership)
        except LedgerError as error:
            raise BackupError(f"the checkpoint in {CONTENTS_FILE} is not good: {error}") from error
        tree = self.contents.tree
        if (found.checkpoint.size, found.checkpoint.root) != (tree.size, tree.root()):
            raise BackupError(f"{CONTENTS_FILE} is not what the nodes have signed")
        return found

    def private_keys(self) -> list[Path]:
        """Files with private keys. None are put there; somebody may have added a node's."""
        found = (path for path in self.directory.rglob("*") if path.name.endswith(_OF_KEYS))
        return sorted(path.relative_to(self.directory) for path in found)

    def read_back(self, on_read: Callable[[int], None] = lambda _: None) -> None:
        """Compares every file with its hash.

        Args:
            on_read: Called with the bytes that were read since the last call.

        Raises:
            BackupError: One is missing or was changed.
        """
        for part in self.contents.parts:
            found = hash_of(self.directory / part.name, part.size_bytes, on_read)
            if found.hexdigest() != part.sha256:
                raise BackupError(f"{part.name} is damaged")

    @contextmanager
    def log(self) -> Iterator["JoinedFiles"]:
        """Opens the whole log as one file."""
        paths = [(self.directory / part.name, part.size_bytes) for part in self.contents.parts]
        joined = JoinedFiles(paths)
        try:
            yield joined
        finally:
            joined.close()


def is_backup(directory: Path) -> bool:
    """Whether there is a back-up in a directory."""
    return (directory / CONTENTS_FILE).is_file()


class JoinedFiles:
    """Several files, read as one; one of them is open at a time."""

    def __init__(self, files: Iterable[tuple[Path, int]]) -> None:
        """Opens nothing yet.

        Args:
            files: Each with the bytes of it that count.
        """
        self._paths: list[Path] = []
        self._starts = [0]
        for path, size_bytes in files:
            self._paths.append(path)
            self._starts.append(self._starts[-1] + size_bytes)
        self._at = 0
        self._open: tuple[int, IO[bytes]] | None = None

    def seek(self, at: int) -> int:
        """Goes to a place, counted from the beginning of the first file."""
        self._at = at
        return at

    def read(self, size: int) -> bytes:
        """Reads so many bytes; fewer only at the end of the last file."""
        found = b""
        while len(found) < size and self._at < self._starts[-1]:
            number = bisect_right(self._starts, self._at) - 1
            file = self._file(number)
            file.seek(self._at - self._starts[number])
            part = file.read(min(size - len(found), self._starts[number + 1] - self._at))
            if not part:
                break  # it is shorter than it was: the caller misses the rest
            found += part
            self._at += len(part)
        return found

    @property
    def position(self) -> int:
        """The place that is read next."""
        return self._at

    def close(self) -> None:
        """Closes the file that is open."""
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
    """Hashes the beginning of a file.

    Raises:
        BackupError: It cannot be read, or is shorter.
    """
    found, left = hashlib.sha256(), size_bytes
    try:
        with path.open("rb") as file:
            while left and (chunk := file.read(min(left, _CHUNK_BYTES))):
                found.update(chunk)
                left -= len(chunk)
                on_read(len(chunk))
    except OSError as error:
        raise BackupError(f"{path} cannot be read: {error.strerror}") from error
    if left:
        raise BackupError(f"{path} is {left:,} bytes shorter than it was")
    return found
