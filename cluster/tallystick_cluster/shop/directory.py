"""The files of a shop, which is also an ordinary local cluster.

DIR/shop.json             the `ShopState`; mode 0600
DIR/keys/                 the offline folder, with the CA in authority/ and the nodes' keep/
DIR/auditor.key           the AUDIT key with which the backup reads the ledger
DIR/backup-progress.json  the `Progress` of the backup
DIR/last-heartbeat        the time of the last heartbeat that this directory has sent
DIR/RESTORING             the `RestorePoint` of a restore that has not ended
DIR/replaced-TIME/        what a restore has replaced. Nothing is ever deleted
"""

import hashlib
import shlex
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, Self

from pydantic import BaseModel, Field, ValidationError, model_validator

from tallystick import Client, ConfigurationError, SigningKey, read_key_file
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.text_files import read_json, write_text
from tallystick_admin.file_names import AUTHORITY_DIRECTORY, OPERATOR_KEY_FILE
from tallystick_cluster.dev.directory import DevMarket
from tallystick_cluster.layout import ClusterLayout
from tallystick_node.admin.key_backup import KEEP_DIRECTORY

CUSTODY_SEED: Final = "custody.seed"
_HexKey = Annotated[str, Field(pattern="^([0-9a-f]{64})?$")]


class RestorePoint(BaseModel, frozen=True):
    """Up to when a restored shop has everything.

    Attributes:
        changes_ns: For customers, API keys and settings.
        calls_ns: For calls and payments, or None if the ledger has survived.
        copy_fingerprint: Identifies the copy whose files were put in place, or "".
        time_ns: When the restore ended, or 0 for `ShopState.restored_ns`.
    """

    changes_ns: int
    calls_ns: int | None
    copy_fingerprint: str = ""
    time_ns: int = 0


class ShopState(BaseModel, frozen=True):
    """What a shop remembers between starts.

    Attributes:
        is_ready: Whether the set-up has finished.
        has_key_backup: Whether the key backup of the first nodes was written.
        backup: The backup's location, or "".
        backup_link: The path that was given for it, if that leads through a symbolic link.
        encryption_key: The public key to which the backup's copies are encrypted.
        authentication_key: The key of the copies' and the heartbeat's MACs.
        key_checksum: Covers both keys, because a damaged key would make every new copy useless.
        restored_ns: The time of the last restore that this shop continues.
        released_ns: When this shop last took the place of its original, with --release.
        why_replaced: How another shop has replaced this shop, which then never sells, or "".
        is_just_restored: Whether the shop has not sold since its restore.
        restore_point: What the restore at `restored_ns` got back, if that was a shop's restore.
    """

    is_ready: bool = False
    has_key_backup: bool = False
    backup: str = ""
    backup_link: str = ""
    encryption_key: _HexKey = ""
    authentication_key: _HexKey = Field(default="", repr=False)
    key_checksum: str = ""
    restored_ns: int = 0
    released_ns: int = 0
    why_replaced: str = ""
    is_just_restored: bool = False
    restore_point: RestorePoint | None = None

    @model_validator(mode="after")
    def _check_keys(self) -> Self:
        keys = bytes.fromhex(self.encryption_key + self.authentication_key)
        if (keys or self.backup) and self.key_checksum != hashlib.sha256(keys).hexdigest():
            raise ValueError("the backup's keys do not match their checksum")
        return self


class Progress(BaseModel, frozen=True):
    """How far the backup has got.

    Attributes:
        complete_ns: The backup has everything from before this time.
        last_sequence: The last record of the ledger that it has.
        copy_number: The number of the newest encrypted copy.
        begun_copy_number: The highest copy that this directory has begun to write, or 0.
        audit_entry: The number and ID of the last entry of the audit log in the newest copy.
        error: Why the last round has failed, or "".
        is_missing: Whether the location responded, but had no backup.
        shares_file_system: Whether the location is on the shop's own file system.
        why_outdated: How the shop was found to be older than its backup, or "".
    """

    complete_ns: int = 0
    last_sequence: int = 0
    copy_number: int = 0
    begun_copy_number: int = 0
    audit_entry: tuple[int, str] = (0, "")
    error: str = ""
    is_missing: bool = False
    shares_file_system: bool = False
    why_outdated: str = ""

    def is_ahead_of(self, other: Self) -> bool:
        has_more_changes = self.audit_entry[0] > other.audit_entry[0]
        return has_more_changes or self.last_sequence > other.last_sequence


@dataclass(frozen=True, slots=True)
class Shop(DevMarket):
    command: str = "shop"

    @property
    def state(self) -> ShopState:
        """The saved state, or the defaults if there is none. Raises `ConfigurationError`."""
        try:
            return ShopState.model_validate(read_json(self.notes) if self.notes.exists() else {})
        except ValidationError:  # whose text would contain a key
            raise ConfigurationError(f"{self.notes} is damaged.") from None

    @property
    def layout(self) -> ClusterLayout:
        return ClusterLayout.open(self.directory)

    @property
    def offline_folder(self) -> Path:
        return self.directory / KEYS_DIRECTORY

    @property
    def operator_key_file(self) -> Path:
        return self.offline_folder / OPERATOR_KEY_FILE

    @property
    def auditor_key_file(self) -> Path:
        return self.directory / "auditor.key"

    @property
    def restore_marker(self) -> Path:
        return self.directory / "RESTORING"

    @property
    def heartbeat_file(self) -> Path:
        return self.directory / "last-heartbeat"

    @property
    def progress_file(self) -> Path:
        return self.directory / "backup-progress.json"

    @property
    def progress(self) -> Progress:
        with suppress(OSError, ValueError):
            return Progress.model_validate_json(self.progress_file.read_bytes())
        return Progress()

    def save_progress(self, progress: Progress) -> None:
        write_text(self.progress_file, progress.model_dump_json() + "\n")

    def save_backup_keys(self, encryption_key: bytes, authentication_key: bytes) -> None:
        self.save_state(
            encryption_key=encryption_key.hex(),
            authentication_key=authentication_key.hex(),
            key_checksum=hashlib.sha256(encryption_key + authentication_key).hexdigest(),
        )

    def operator_key(self, needed_by: str) -> SigningKey:
        """Reads the operator's key, or raises `ConfigurationError` if it is offline."""
        if not self.operator_key_file.exists():
            raise ConfigurationError(
                f"{needed_by} needs {self.operator_key_file}.",
                advice=f"Copy the offline folder to {self.offline_folder}, and try again.",
            )
        return read_key_file(self.operator_key_file).key

    def auditor(self) -> Client:
        """Creates a client that can read the whole ledger."""
        return Client.from_profile(self.directory, key=self.auditor_key_file.absolute())

    def gather_offline_folders(self) -> None:
        """Moves the CA and the nodes' key backups into the offline folder, unless it has them."""
        for name in (AUTHORITY_DIRECTORY, KEEP_DIRECTORY):
            source, target = self.directory / name, self.offline_folder / name
            if source.is_dir() and not source.is_symlink() and not target.exists():
                with suppress(OSError):  # on another disk; the start then lists both folders
                    source.rename(target)

    def command_line(self, *words: str) -> str:
        """Returns a `shop` command for this directory, for a message."""
        return f"`{shlex.join(['tallystick', 'shop', '--dir', str(self.directory), *words])}`"

    def restore_advice(self) -> str:
        """Returns the advice to restore, or "" if the shop is known to have no backup."""
        location = ""
        with suppress(ConfigurationError):
            location = self.state.backup
            if self.state.is_ready and not location:
                return ""
        condition = "To replace lost or outdated files" if location else "If the shop has a backup"
        return (
            f"{condition}, copy the offline folder to {self.offline_folder}, and run "
            f"{self.command_line('--restore', location or 'BACKUP')}, which deletes nothing."
        )
