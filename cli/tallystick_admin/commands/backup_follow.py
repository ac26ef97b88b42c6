"""The loop of `tallystick backup --follow`."""

import errno
import os
import signal
import tempfile
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

import typer

from tallystick import Client
from tallystick.errors import AccessDenied, ConfigurationError, LedgerForked, TallystickError
from tallystick.texts.escaping import for_terminal
from tallystick_admin.backup.archive.archiver import Archiver
from tallystick_admin.backup.archive.files import Backup, LaterFormatError
from tallystick_admin.backup.archiving import collect_signatures, extend_archive
from tallystick_admin.backup.scrubbing import Scrubber
from tallystick_admin.commands.error_conversion import error_text
from tallystick_cli.support.options import Options
from tallystick_cli.support.progress import progress
from tallystick_node.errors import NodeError
from tallystick_node.process_setup import processor_count
from tallystick_node.throttle import Throttle

# The limit for building epochs, and again for scrubbing, so that copying resumes within a minute.
_WORK_S: Final = 10.0
_NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT})


@dataclass
class Follower:
    """Keeps an archive up to date, and prints a line whenever an epoch is written or signed."""

    options: Options
    backup: Backup
    pace: Throttle
    quorum: int | None
    every_s: float

    def __post_init__(self) -> None:
        self._archiver = Archiver(self.backup, threads=processor_count())
        self._scrubber = Scrubber(self.backup, self.every_s)
        self._shown: tuple[int, int] | None = None
        self._has_failed = False  # and the audit has not caught up since

    def run(self) -> None:
        """Runs until SIGINT or SIGTERM, which are safe at any point.

        Raises:
            AccessDenied, ConfigurationError, LedgerForked, LaterFormatError: Trying again would
                not help.
        """
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        with suppress(KeyboardInterrupt), closing(self):
            while True:
                # After a failure, the profile and the nodes may have changed.
                with self.options.session() as opened:
                    try:
                        while True:
                            time.sleep(self._round(opened.client))
                    except (TallystickError, NodeError, OSError) as error:
                        if is_final(error):
                            raise
                        _warn(f"retrying in {self.every_s:g} s: {describe(error, self.backup)}")
                self._has_failed = True
                time.sleep(self.every_s)

    def close(self) -> None:
        self._archiver.close()
        with suppress(NodeError, OSError):  # the archive then shows the stop a little later
            self._scrubber.record_stop()

    def _round(self, client: Client) -> float:
        """Does one round, and returns the pause before the next."""
        backup, next_s = self.backup, time.monotonic() + self.every_s
        with progress("copying the log") as advance:
            copied, is_done = extend_archive(
                client,
                backup,
                self._archiver,
                self.pace,
                quorum=self.quorum,
                within_s=_WORK_S,
                on_copied=advance,
            )
        for warning in copied.warnings:
            _warn(warning)
        signed, epochs = collect_signatures(client, backup), len(backup.epochs.summaries)
        if self._shown != (epochs, signed):
            self._shown, last = (epochs, signed), backup.contents.next_sequence - 1
            self.options.report(
                {"last_sequence": last, "epochs": epochs, "signed_epoch": signed},
                f"Complete up to record {last:,}. Epochs: {epochs:,} written, {signed:,} signed.",
            )
        self._scrubber.work(_WORK_S)
        self._has_failed &= not is_done
        if self._scrubber.damage is not None:
            _warn(f"the backup is damaged: {self._scrubber.damage}")
        elif not self._has_failed:  # without reports, the alert for an old backup fires
            client.proofs.report_backup(skip=copied.skipped)
        return max(0.0, next_s - time.monotonic()) if is_done else 0.0


def is_final(error: Exception) -> bool:
    """Returns whether trying again cannot help. A wrong clock may be corrected meanwhile."""
    if isinstance(error, AccessDenied):
        return not error.is_token_invalid
    return isinstance(error, ConfigurationError | LedgerForked | LaterFormatError)


def describe(error: Exception, backup: Backup) -> str:
    """Returns an error's message, and where to look if it names neither a clock nor a file."""
    if isinstance(error, AccessDenied):
        return f"{error.details} Check this machine's clock."
    if isinstance(error, TallystickError):
        return error.details
    if isinstance(error, OSError) and error.errno in _NO_SPACE and not error.filename:
        own = f", or for {backup.storage}" if backup.storage.can_append else ""
        # Not `gettempdir`, which fails if it can write nowhere.
        folder = tempfile.tempdir or os.environ.get("TMPDIR", "/tmp")  # noqa: S108
        return f"{error.strerror}. Make room in TMPDIR ({folder}){own}."
    return error_text(error)


def _warn(text: str) -> None:
    typer.echo(f"tallystick: {for_terminal(text)}", err=True)
