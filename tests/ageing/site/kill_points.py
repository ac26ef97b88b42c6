"""Kills a process at a step of archiving, deleting or installing, if the test has asked for that.

The test creates a file with the step's name. The process that removes it is killed, so each request
causes one kill.
"""

import os
import signal
from contextlib import suppress
from functools import wraps
from pathlib import Path
from pkgutil import resolve_name

WRITING = (
    "after backups.storage.DirectoryStorage.put_file",
    "after backups.writer.BackupWriter.amend",
    "before backups.archiver.Archiver._drop_covered_files",
)
DELETING = (
    "before storage.Store.write_verified_epoch",
    "after storage.Store.write_verified_epoch",
    "after archive.local_files.EpochFiles._verify",
    "before storage.Store.move_base",
    "after storage.Store.move_base",
    "after storage.Store._write_each",
    "after archive.local_files.EpochFiles.remove",
)
INSTALLING = (
    "after archive.local_files.EpochFiles.download",
    "before storage.Store.replace_log",
    "after storage.Store.replace_log",
)


def folder() -> Path:
    return Path(os.environ["AGEING_CLOCK"]).with_name("kills")


def _kill_if_asked(step: str) -> None:
    with suppress(FileNotFoundError):
        (folder() / step).unlink()
        os.kill(os.getpid(), signal.SIGKILL)


def add(steps, on_step=_kill_if_asked) -> None:
    """Calls `on_step` at each step, which names a method or a module's function."""
    for step in steps:
        owner, _, name = step.split()[1].rpartition(".")
        found = resolve_name(f"tallystick_node.{owner}")
        setattr(found, name, _reporting(getattr(found, name), step, on_step))


def _reporting(method, step: str, on_step):
    def reach(moment: str) -> None:
        if step.startswith(moment):
            on_step(step)

    @wraps(method)
    def run(*arguments, **options):
        reach("before")
        result = method(*arguments, **options)
        reach("after")
        return result

    return run
