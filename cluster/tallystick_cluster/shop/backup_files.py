"""The files that a shop keeps in its backup, beside the ledger's archive.

| file | contents | protection |
|---|---|---|
| shop/copy-SLOT | a ZIP file of database, settings and online keys | sealed box, then a MAC |
| shop/heartbeat | when the shop last ran, and how far its backup had got | a MAC |
| shop/restored | the time of the last completed restore | the operator's signature |

All keys are derived from the operator's key, so every copy of the offline folder can restore, even
one from before the backup was turned on. The shop has only the public key and the MAC's key. So the
storage's owner can neither read nor forge a copy, and a thief of the shop cannot read one.
"""

import hmac
import io
import shutil
import zipfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from nacl.public import PrivateKey, PublicKey, SealedBox
from pydantic import BaseModel

from tallystick import SigningKey
from tallystick_admin.backup.archive.files import Backup, BackupError, Manifest
from tallystick_admin.backup.archive.used_decisions import restored_nodes
from tallystick_admin.backup.locations import open_storage
from tallystick_cluster.shop import limits
from tallystick_cluster.shop.directory import Progress, ShopState
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, file_name
from tallystick_ledger.governance.restore import check_all
from tallystick_ledger.signing.keys import is_valid_signature
from tallystick_node.epochs.notes import parse_members
from tallystick_node.object_store.storage import CONTENTS_FILE, DirectoryStorage, Storage
from tallystick_node.peers.identity import GENESIS_FILE, RESTORED_FILE

_HEARTBEAT: Final = "shop/heartbeat"
_RESTORED: Final = "shop/restored"
_MAX_HEARTBEAT_BYTES: Final = 65_536
_MAC_BYTES: Final = 32
_SIGNATURE_BYTES: Final = 64
_TIME_BYTES: Final = 8


class Heartbeat(BaseModel, frozen=True):
    """A shop's sign of life. `restored_ns` and `released_ns` come from its `ShopState`.

    A shop that changes to another backup leaves that `next_location` in its last heartbeat.
    `started_ns` identifies the run, which is all that tells a shop from a clone of its disk.
    """

    time_ns: int
    host: str
    is_running: bool
    restored_ns: int
    released_ns: int
    progress: Progress
    next_location: str = ""
    started_ns: int = 0

    def fresh_for_s(self, now_ns: int) -> int:
        """Returns for how much longer the shop must be assumed to run, or 0."""
        left_s = limits.HEARTBEAT_FRESH_S - (now_ns - self.time_ns) // 10**9
        return max(0, left_s) if self.is_running else 0


class CopyHeader(BaseModel, frozen=True):
    """The readable part of a copy. Its `fingerprint` changes with the contents.

    If damaged settings were replaced by an intact version, `files_ns` is when that was read.
    """

    number: int
    time_ns: int
    fingerprint: str
    audit_entry: tuple[int, str]
    files_ns: int = 0


@dataclass(frozen=True, slots=True)
class Copy:
    header: CopyHeader
    ciphertext: bytes = field(repr=False)

    def decrypt(self, operator: SigningKey) -> dict[str, bytes]:
        """Returns the files by their paths in the shop."""
        content = SealedBox(_decryption_key(operator)).decrypt(self.ciphertext)
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            return {name: archive.read(name) for name in archive.namelist()}


@dataclass(frozen=True, slots=True)
class BackupFiles:
    """A shop's files in a backup. Every method may raise `StorageError` or `OSError`."""

    storage: Storage
    encryption_key: bytes
    authentication_key: bytes = field(repr=False)

    @classmethod
    def of_shop(cls, state: ShopState) -> Self:
        keys = map(bytes.fromhex, (state.encryption_key, state.authentication_key))
        return cls(open_storage(state.backup), *keys)

    @classmethod
    def of_operator(cls, location: str, operator: SigningKey) -> Self:
        public_key = bytes(_decryption_key(operator).public_key)
        return cls(open_storage(location), public_key, _derive(operator, b"authentication"))

    def exists(self) -> bool:
        """Whether the location has a backup. An empty mount point must stay empty."""
        return self.storage.read(GENESIS_FILE) is not None

    def read_manifest(self) -> Manifest:
        """Returns the archive's manifest, or an empty one if it is missing or damaged."""
        with suppress(BackupError):
            return Manifest.decode(self.storage.read(CONTENTS_FILE) or b"")
        return Manifest()

    def shares_file_system(self, directory: Path) -> bool:
        if not isinstance(self.storage, DirectoryStorage):
            return False
        return self.storage.path.stat().st_dev == directory.stat().st_dev

    def write_copy(self, header: CopyHeader, files: Mapping[str, bytes]) -> None:
        """Replaces the oldest copy."""
        content = io.BytesIO()
        with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
            for name, data in files.items():
                archive.writestr(name, data)
        ciphertext = SealedBox(PublicKey(self.encryption_key)).encrypt(content.getvalue())
        line = header.model_dump_json().encode()
        self._write(_copy_name(header.number), line + b"\n" + ciphertext)

    def newest_copy(self) -> Copy | None:
        """Returns the authentic copy with the highest number."""
        copies = filter(None, map(self.read_copy, range(limits.COPY_COUNT)))
        return max(copies, key=lambda each: each.header.number, default=None)

    def read_copy(self, number: int) -> Copy | None:
        """Returns the copy in a number's slot, if it is authentic."""
        if (content := self._read(_copy_name(number))) is None:
            return None
        line, _, ciphertext = content.partition(b"\n")
        return Copy(CopyHeader.model_validate_json(line), ciphertext)

    def write_heartbeat(self, heartbeat: Heartbeat) -> None:
        self._write(_HEARTBEAT, heartbeat.model_dump_json().encode())

    def read_heartbeat(self) -> Heartbeat | None:
        stored = b""
        with suppress(FileNotFoundError):  # one request, where `open` takes several
            stored = self.storage.read_range(_HEARTBEAT, 0, _MAX_HEARTBEAT_BYTES)
        content = self._authenticated(_HEARTBEAT, stored)
        return None if content is None else Heartbeat.model_validate_json(content)

    def write_restore(self, time_ns: int, genesis: Genesis, operator: SigningKey) -> None:
        """Records a completed restore, which stops every shop from before it."""
        encoded = time_ns.to_bytes(_TIME_BYTES)
        signature = operator.sign(_restore_statement(genesis, encoded))
        self.storage.put_file(_RESTORED, io.BytesIO(signature + encoded))

    def last_restore_ns(self, genesis: Genesis) -> int:
        """Returns the time of the last completed, signed restore of shop or ledger, or 0."""
        content = self.storage.read(_RESTORED) or b""
        signature, encoded = content[:_SIGNATURE_BYTES], content[_SIGNATURE_BYTES:]
        is_signed = len(encoded) == _TIME_BYTES and any(
            is_valid_signature(key, _restore_statement(genesis, encoded), signature)
            for key in genesis.operators
        )
        return max(int.from_bytes(encoded) if is_signed else 0, self._ledger_restore_ns(genesis))

    def _ledger_restore_ns(self, genesis: Genesis) -> int:
        """A decision alone does not count: `tallystick restore` must have created a node."""
        with suppress(BackupError, LedgerError):
            if self.storage.read(RESTORED_FILE) is None:
                return 0
            archive = Backup(self.storage)
            if (notes := archive.restorations) and restored_nodes(archive, notes[-1]):
                members = parse_members(self.storage.read(file_name(genesis.ledger_id)), genesis)
                return check_all(notes, genesis, History.kept(members))[-1].time_ns
        return 0

    def mac(self, name: str, content: bytes) -> bytes:
        return hmac.digest(self.authentication_key, f"{name}\n".encode() + content, "sha256")

    def _write(self, name: str, content: bytes) -> None:
        self.storage.put_file(name, io.BytesIO(self.mac(name, content) + content))

    def _read(self, name: str) -> bytes | None:
        """Returns a file's content, or None if it is missing or not authentic."""
        stored = io.BytesIO()
        with suppress(FileNotFoundError), self.storage.open(name) as file:
            shutil.copyfileobj(file, stored)
        return self._authenticated(name, stored.getvalue())

    def _authenticated(self, name: str, stored: bytes) -> bytes | None:
        mac, content = stored[:_MAC_BYTES], stored[_MAC_BYTES:]
        return content if hmac.compare_digest(mac, self.mac(name, content)) else None


def _copy_name(number: int) -> str:
    return f"shop/copy-{number % limits.COPY_COUNT}"


def _derive(operator: SigningKey, purpose: bytes) -> bytes:
    return hmac.digest(operator.seed, b"tallystick/shop/backup/v1/" + purpose, "sha256")


def _decryption_key(operator: SigningKey) -> PrivateKey:
    return PrivateKey(_derive(operator, b"encryption"))


def _restore_statement(genesis: Genesis, encoded_time: bytes) -> bytes:
    return b"tallystick/shop/restored/v1" + genesis.ledger_id + encoded_time
