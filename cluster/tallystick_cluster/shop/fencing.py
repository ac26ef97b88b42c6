"""Keeps two shops from selling with one backup.

A restore or a copy refuses to start while the heartbeat is fresh, and a shop stops when it finds
its successor. If two clones of a disk run at once, the clone that started later stops. A backup
that cannot be reached decides nothing.
"""

import socket
import time
from contextlib import suppress
from functools import cached_property

import typer

from tallystick import ConfigurationError
from tallystick.environment import MACHINE
from tallystick.texts.text_files import write_text
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.output import CommandFailed
from tallystick_cluster.shop import limits, rollback
from tallystick_cluster.shop.backup_files import BackupFiles, Heartbeat
from tallystick_cluster.shop.directory import Progress, Shop
from tallystick_ledger.genesis import Genesis


class ShopReplacedError(CommandFailed):
    """Another shop has taken this shop's place."""

    def __init__(self, shop: Shop, reason: str) -> None:
        super().__init__(
            f"{reason}, so {shop.directory} no longer sells.",
            advice=f"Keep the directory, and use the other shop. {shop.restore_advice()}",
        )


class Fence:
    """A shop's claim to its backup. Every method may raise `StorageError` or `OSError`.

    The shop's state is read only once, so the claim outlasts damage to a running shop's files.
    """

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self._state = shop.state
        self._genesis = Genesis.decode(shop.layout.genesis)
        self._started_ns = MACHINE.now_ns()
        self._rival_heartbeat_ns = 0

    @cached_property
    def files(self) -> BackupFiles:
        return BackupFiles.of_shop(self._state)

    def require_not_replaced(self) -> Heartbeat | None:
        """Returns the last heartbeat of this shop or of its original.

        Raises:
            ShopReplacedError: The backup has a later restore, or the heartbeat of a later shop.
                The shop remembers that, in case the backup becomes unreachable.
        """
        state, heartbeat = self._state, self.files.read_heartbeat()
        restore_ns = self.files.last_restore_ns(self._genesis)
        if heartbeat:  # the restore's note may be lost
            restore_ns = max(restore_ns, heartbeat.restored_ns)
        if restore_ns > state.restored_ns:
            raise self._retire(f"This shop was restored elsewhere at {moment(restore_ns)}")
        if heartbeat is None or heartbeat.restored_ns != state.restored_ns:
            return None
        if heartbeat.released_ns > state.released_ns:
            raise self._retire("A copy of this shop was started with --release")
        return heartbeat

    def _retire(self, reason: str) -> ShopReplacedError:
        with suppress(ConfigurationError, OSError):
            if self._shop.notes.exists():
                self._shop.save_state(why_replaced=reason)
        return ShopReplacedError(self._shop, reason)

    def has_written(self, heartbeat: Heartbeat) -> bool:
        """Whether a heartbeat came from this directory, and not from a clone of its disk."""
        with suppress(OSError, ValueError):
            return heartbeat.time_ns <= int(self._shop.heartbeat_file.read_text())
        return False

    def write_heartbeat(self, *, is_running: bool) -> None:
        """Raises `ShopReplacedError` or `ShopOutdatedError` instead, if the shop must stop."""
        self._write(self._shop.progress, is_running=is_running)

    def leave(self, next_location: str, reached: Progress) -> None:
        """Writes the last heartbeat of a shop that goes on with another backup."""
        self._write(reached, is_running=False, next_location=next_location)

    def _yield_to_earlier_run(self, heartbeat: Heartbeat) -> None:
        """Raises `ShopReplacedError` if a run that started before this run is still writing.

        That takes two heartbeats. After the clock was set back, the last heartbeat of this
        directory's previous run also seems to overlap with this run.
        """
        if heartbeat.is_running and heartbeat.started_ns < self._started_ns < heartbeat.time_ns:
            if 0 < self._rival_heartbeat_ns < heartbeat.time_ns:
                raise self._retire(f"This shop was already running on {heartbeat.host}")
            self._rival_heartbeat_ns = self._rival_heartbeat_ns or heartbeat.time_ns

    def _write(self, reached: Progress, *, is_running: bool, next_location: str = "") -> None:
        if last := self.require_not_replaced():
            self._yield_to_earlier_run(last)
            if last.progress.is_ahead_of(reached):
                reached = last.progress  # the evidence stays until the backup process has compared
                if not next_location:
                    rollback.require_changes(self._shop, reached.audit_entry)
        elif not self.files.exists():
            return
        heartbeat = Heartbeat(
            time_ns=MACHINE.now_ns(),
            host=socket.gethostname(),
            is_running=is_running,
            restored_ns=self._state.restored_ns,
            released_ns=self._state.released_ns,
            progress=reached.model_copy(update={"error": ""}),  # an error may quote a setting
            next_location=next_location,
            started_ns=self._started_ns,
        )
        with suppress(OSError):  # a restart after a crash then has to wait
            write_text(self._shop.heartbeat_file, f"{heartbeat.time_ns}\n")
        self.files.write_heartbeat(heartbeat)


def require_stopped(files: BackupFiles, heartbeat: Heartbeat | None) -> None:
    """Raises `CommandFailed` if the shop that wrote a backup's heartbeat may still sell."""
    if heartbeat is None or not (left_s := heartbeat.fresh_for_s(time.time_ns())):
        return
    if left_s > 2 * limits.HEARTBEAT_FRESH_S:  # a wrong clock must not block a restore for days
        left_s = limits.HEARTBEAT_FRESH_S
        typer.echo(f"The heartbeat is from the future. Watching it for {left_s} s.", err=True)
        time.sleep(left_s)
        if files.read_heartbeat() == heartbeat:
            return
    raise CommandFailed(
        f"The shop still runs on {heartbeat.host}: its last heartbeat is from "
        f"{moment(heartbeat.time_ns)}.",
        advice=f"Stop that shop. If it has just failed, try again in {left_s:,} s.",
    )
