"""Kills a process at a step of archiving, deleting or installing, if the test has asked for that.

The test creates a file with the step's name. The process that removes it is killed, so each request
causes one kill.
"""

import os
import signal
from contextlib import suppress
from functools import wraps
from importlib import import_module
from pathlib import Path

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


def add(steps) -> None:
    for step in steps:
        module, owner, name = step.split()[1].rsplit(".", 2)
        kind = getattr(import_module(f"tallystick_node.{module}"), owner)
        setattr(kind, name, _killing(getattr(kind, name), step))


def _killing(method, step: str):
    def reach(moment: str) -> None:
        if step.startswith(moment):
            with suppress(FileNotFoundError):
                (folder() / step).unlink()
                os.kill(os.getpid(), signal.SIGKILL)

    @wraps(method)
    def run(*arguments, **options):
        reach("before")
        result = method(*arguments, **options)
        reach("after")
        return result

    return run
