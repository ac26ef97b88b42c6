"""The process that keeps a shop's backup current. It ends when its standard input closes.

It is not a thread, because it audits the log, which would slow the gateway's calls. Each round
copies the ledger first and the database second. The database is then the newer of the two, and a
restored gateway repeats on the ledger what that has lost.
"""

import select
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from tallystick import Client, TallystickError
from tallystick.environment import MACHINE
from tallystick.texts.text_files import locked
from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.copying import MIB
from tallystick_admin.commands.backup_follow import Follower
from tallystick_cli.support.options import Options
from tallystick_cluster.shop import contents, limits, rollback
from tallystick_cluster.shop.backup import ERRORS, describe_error
from tallystick_cluster.shop.backup_files import CopyHeader
from tallystick_cluster.shop.directory import Progress, Shop
from tallystick_cluster.shop.fencing import Fence
from tallystick_gateway.store import maintenance, shared_clock
from tallystick_gateway.store.database import Database
from tallystick_node.throttle import Throttle

_COPY_BYTES_PER_S: Final = 32 * MIB


class _LedgerFollower(Follower):
    """`tallystick backup --follow`, one round at a time."""

    def run_round(self, client: Client) -> bool:
        """Returns whether the round has left no work."""
        pause_s = self._round(client)
        if self._scrubber.damage:
            raise BackupError(str(self._scrubber.damage))
        return pause_s > 0

    def close(self) -> None:
        """Writes nothing, because a restored shop may own the backup by now."""
        self._archiver.close()


class BackupWriter:
    """Brings a shop's backup up to date, and saves the `Progress` in the shop."""

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self._fence = Fence(shop)
        self._files = self._fence.files
        self._progress = shop.progress
        self._follower: _LedgerFollower | None = None
        self._newest: CopyHeader | None = None
        self._verified_s = 0.0
        self._may_idle_until_s = 0.0
        # The last intact versions, which stand in for files that are lost or damaged later.
        self._shop_files: dict[str, bytes] = {}
        self._node_files: dict[str, bytes] = {}
        self._files_ns = 0

    def close(self) -> None:
        if self._follower:
            self._follower.close()

    def run_round(self, *, may_idle: bool = False) -> None:
        """With `may_idle`, most rounds of an unchanged shop only check that the backup exists."""
        started_ns = MACHINE.now_ns()
        if self._progress.why_outdated:
            return
        if not (may_idle and self._is_current()):
            self._copy_all()
        if not self._progress.error:
            self._update(complete_ns=started_ns)
        self._save_progress()

    def _is_current(self) -> bool:
        """Whether a recent round has copied everything that the shop has now."""
        progress, newest = self._progress, self._newest
        if progress.error or newest is None or time.monotonic() >= self._may_idle_until_s:
            return False
        with suppress(*ERRORS, TallystickError):  # the full round reports it
            with self._shop.auditor() as client:
                if client.status(linearizable=True).next_sequence != progress.last_sequence + 1:
                    return False
            self._read_files(has_reached_ledger=True)
            with contents.open_database(self._shop, progress.audit_entry) as database:
                fingerprint = self._fingerprint(database)
            return fingerprint == newest.fingerprint and self._files.exists()
        return False

    def _copy_all(self) -> None:
        self._update(error="", is_missing=False)
        with self._noting_errors():
            heartbeat = self._fence.require_not_replaced()
            if not self._files.exists():
                self._update(is_missing=True)
                self._newest = None  # what comes back may be an older state of the backup
                raise BackupError(f"no backup found in {self._files.storage}")
            self._update(shares_file_system=self._files.shares_file_system(self._shop.directory))
            reached = heartbeat.progress if heartbeat else Progress()
            self._compare_files(reached)
            # Revocations must also be saved while the ledger is down, or a setting is invalid.
            with self._noting_errors():
                self._compare_ledger(reached)
                self._copy_ledger()
            with self._noting_errors():
                self._read_files(has_reached_ledger=not self._progress.error)
            if self._shop_files and not self._progress.why_outdated:
                self._copy_files()

    def _compare_files(self, reached: Progress) -> None:
        if reached.audit_entry[0] > self._progress.audit_entry[0]:
            rollback.require_changes(self._shop, reached.audit_entry)
        if newest := self._newest_header():
            rollback.require_copy(self._shop, self._progress, newest)

    def _compare_ledger(self, reached: Progress) -> None:
        manifest = self._files.read_manifest()
        if max(reached.last_sequence, manifest.next_sequence - 1) > self._progress.last_sequence:
            rollback.require_records(self._shop, reached.last_sequence, manifest.checkpoint)

    def _save_progress(self) -> None:
        with suppress(OSError):  # the shop then reports the backup as stale
            self._shop.save_progress(self._progress)

    def _update(self, **values: object) -> None:
        self._progress = self._progress.model_copy(update=values)

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except (*ERRORS, TallystickError) as error:
            self._update(error=self._progress.error or describe_error(error))
            if isinstance(error, rollback.ShopOutdatedError):
                self._update(why_outdated=error.details)

    def _copy_ledger(self) -> None:
        if self._follower is None:
            archive, pace = Backup(self._files.storage), Throttle(_COPY_BYTES_PER_S)
            self._follower = _LedgerFollower(Options(), archive, pace, None, limits.BACKUP_EVERY_S)
        with self._shop.auditor() as client:  # a new one, because nodes may have moved
            is_done = self._follower.run_round(client)
        self._may_idle_until_s = time.monotonic() + limits.IDLE_BACKUP_EVERY_S if is_done else 0.0
        self._update(last_sequence=self._follower.backup.contents.next_sequence - 1)

    def _copy_files(self) -> None:
        """Writes an encrypted copy if the database or a file differs from the newest copy."""
        files, newest = self._shop_files | self._node_files, self._newest_header()
        with contents.open_database(self._shop, self._progress.audit_entry) as database:
            # Both are read before the rows, so a change in between is copied again next time.
            audit_entry = contents.last_audit_entry(database)
            fingerprint = self._fingerprint(database)
            if newest is None or newest.fingerprint != fingerprint:
                newest = CopyHeader(
                    number=max(self._progress.copy_number, newest.number if newest else 0) + 1,
                    time_ns=MACHINE.now_ns(),
                    fingerprint=fingerprint,
                    audit_entry=audit_entry,
                    files_ns=self._files_ns if self._progress.error else 0,
                )
                if replaced := self._files.read_copy(newest.number):
                    rollback.require_copy(self._shop, self._progress, replaced.header)
                self._update(begun_copy_number=newest.number)
                self._save_progress()
                with tempfile.TemporaryDirectory() as folder:
                    maintenance.back_up(database, path := Path(folder, "database"))
                    self._files.write_copy(newest, files | {contents.DATABASE: path.read_bytes()})
                if not self._is_stored(newest):
                    raise BackupError("the copy of the database cannot be read back")
        self._newest = newest
        self._update(copy_number=newest.number, audit_entry=newest.audit_entry)

    def _read_files(self, *, has_reached_ledger: bool) -> None:
        files, layout = contents.read_files(self._shop), self._shop.layout
        if self._shop_files and not has_reached_ledger:
            files |= {name: self._shop_files[name] for name in contents.CONNECTION_FILES}
        self._shop_files, self._files_ns = files, MACHINE.now_ns()
        for node in layout.nodes:
            self._node_files |= contents.read_node_files(layout.node_directory(node.raft_id))

    def _fingerprint(self, database: Database) -> str:
        files, of_database = self._shop_files | self._node_files, maintenance.fingerprint(database)
        macs = (self._files.mac(f"file {name}", files[name]) for name in sorted(files))
        return self._files.mac("fingerprint", of_database + b"".join(macs)).hex()

    def _newest_header(self) -> CopyHeader | None:
        if self._newest is None:
            copy = self._files.newest_copy()
            self._verified_s = time.monotonic()
            return copy.header if copy else None
        is_due = time.monotonic() - self._verified_s >= limits.VERIFY_COPY_EVERY_S
        if is_due and not self._is_stored(self._newest):
            self._newest = None
        return self._newest

    def _is_stored(self, header: CopyHeader) -> bool:
        copy = self._files.read_copy(header.number)
        self._verified_s = time.monotonic()
        return copy is not None and copy.header == header


def main(directory: str) -> None:
    shop = Shop(Path(directory))
    shared_clock.follow(shop.gateway)
    # The process of a shop that was killed may still be in its last round.
    with locked(shop.progress_file), closing(BackupWriter(shop)) as writer:
        is_stopping = False
        writer.run_round()
        while not is_stopping:
            is_stopping = any(select.select([sys.stdin], [], [], limits.BACKUP_EVERY_S))
            writer.run_round(may_idle=not is_stopping)


if __name__ == "__main__":
    main(sys.argv[1])
