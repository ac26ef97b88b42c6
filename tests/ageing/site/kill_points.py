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
    "after node.object_store.storage.DirectoryStorage.put_file",
    "after admin.backup.archive.writer.BackupWriter.amend",
    "before admin.backup.archive.archiver.Archiver._drop_covered_files",
)
DELETING = (
    "before node.storage.Store.write_verified_epoch",
    "after node.storage.Store.write_verified_epoch",
    "after node.archive.local_files.EpochFiles._verify",
    "before node.storage.Store.move_base",
    "after node.storage.Store.move_base",
    "after node.storage.Store._write_each",
    "after node.archive.local_files.EpochFiles.remove",
)
INSTALLING = (
    "after node.archive.local_files.EpochFiles.download",
    "before node.storage.Store.replace_log",
    "after node.storage.Store.replace_log",
)


def folder() -> Path:
    return Path(os.environ["AGEING_CLOCK"]).with_name("kills")


def _kill_if_asked(step: str) -> None:
    with suppress(FileNotFoundError):
        (folder() / step).unlink()
        os.kill(os.getpid(), signal.SIGKILL)


def place_of(step: str) -> tuple[object, str]:
    """Returns the class or module of a step's function, and the function's name."""
    owner, _, name = step.split()[1].rpartition(".")
    return resolve_name(f"tallystick_{owner}"), name


def add(steps, on_step=_kill_if_asked) -> None:
    """Calls `on_step` at each step, which names a method or a module's function."""
    for step in steps:
        found, name = place_of(step)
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
