"""Text files on this machine: read as people save them, written whole or not at all.

Reading goes through `tallystick_ledger.config.text_files`, which takes what editors make of a file
and says what is wrong where. Writing leaves the old file or the new one, also after a power cut,
and never half of either. Commands that change what is in a file hold its lock meanwhile.
"""

import errno
import os
import secrets
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypeVar

from tallystick.errors import ConfigurationError, TallystickError
from tallystick_ledger.config.documents import parse_json, parse_toml
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.errors import SavedTextError

# Nothing that a person writes is longer; whatever is, is another file.
MAX_BYTES: Final = 16 << 20
# How file systems without hard links refuse one: exFAT, some network and container mounts.
_NO_LINKS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK})
_T = TypeVar("_T")


def read_text(
    path: Path,
    *,
    max_bytes: int = MAX_BYTES,
    error_type: type[TallystickError] = ConfigurationError,
) -> str:
    """Reads a text file.

    Args:
        path: Which.
        max_bytes: A longer file is refused.
        error_type: What is raised. For a file named on the command line, `InvalidArgument`.

    Raises:
        TallystickError: It cannot be read, or is no text; says which file, why and where.
    """
    return _read(path, decode_text, max_bytes, error_type)


def read_toml(
    path: Path, *, error_type: type[TallystickError] = ConfigurationError
) -> dict[str, Any]:
    """Reads a TOML file; arguments and errors are those of `read_text`."""
    return _read(path, lambda data: parse_toml(decode_text(data)), MAX_BYTES, error_type)


def read_json(
    path: Path,
    *,
    error_type: type[TallystickError] = ConfigurationError,
) -> Any:  # noqa: ANN401
    """Reads a JSON file; arguments and errors are those of `read_text`."""
    return _read(path, lambda data: parse_json(decode_text(data)), MAX_BYTES, error_type)


def write_text(path: Path, text: str, *, mode: int | None = None, replace: bool = True) -> None:
    """Writes a text file in UTF-8, whole or not at all, and has the disk keep it.

    Args:
        path: Where to. A link stays one; the file that it leads to is written. So does a device or
            a pipe, which gets the text.
        text: What.
        mode: Permissions. Default: those of the file that is replaced, else the usual ones.
        replace: Whether a file of that name may be there already.

    Raises:
        FileExistsError: It is there, and may not be.
        OSError: It cannot be written.
    """
    if replace and _is_special(path):  # at once: a key for a pipe must never be on a disk
        path.write_text(text, encoding="utf-8", newline="\n")
        return
    with replacing(path, mode=mode, usual=0o666, replace=replace) as new:
        new.write_text(text, encoding="utf-8", newline="\n")


@contextmanager
def replacing(
    path: Path, *, mode: int | None = None, usual: int = 0o600, replace: bool = True
) -> Iterator[Path]:
    """Returns a new file for the block, whose content is in `path` afterwards, unless that fails.

    Arguments and errors are those of `write_text`. But facts about accounts are for their owner: a
    file that replaces none has the permissions `usual`, less what this process masks.
    """
    if replace and _is_special(path):
        with tempfile.TemporaryDirectory() as home:
            new = Path(home, "new")
            yield new
            with new.open("rb") as source, path.open("wb") as target:
                shutil.copyfileobj(source, target)
        return
    path = path.resolve()
    if mode is None and path.exists():
        mode = stat.S_IMODE(path.stat().st_mode)
    new = path.with_name(f".{path.name}.{secrets.token_hex(4)}.new")
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    os.close(os.open(new, flags, usual if mode is None else 0o600))
    try:
        yield new
        with new.open("rb+") as file:
            if mode is not None:
                new.chmod(mode)  # as it is, whatever this process masks
            os.fsync(file.fileno())
        if replace:
            new.replace(path)
        else:
            _link(new, path)
    finally:
        new.unlink(missing_ok=True)
    sync_directory(path.parent)


def _is_special(path: Path) -> bool:
    """Whether something is there that no file may replace: a pipe, or a device as /dev/null."""
    return path.exists() and not path.is_file()


def sync_directory(directory: Path) -> None:
    """Has the disk keep which files a directory holds: fsync(2) of a file does not.

    Some network mounts cannot do it, nor can Windows. The files are written all the same.
    """
    with suppress(OSError):
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


@contextmanager
def locked(path: Path, *, is_shared: bool = False) -> Iterator[None]:
    """Keeps other commands from changing a file meanwhile; they wait.

    The lock is a hidden file beside it, because the file itself is replaced. The system frees it
    when the process ends, however it ends.

    Args:
        path: The file.
        is_shared: Whether others may share it: those that only keep away who needs it alone.
    """
    import fcntl  # noqa: PLC0415 - Windows has none, and the SDK is imported there, too

    path = path.resolve()
    descriptor = os.open(path.with_name(f".{path.name}.lock"), os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _link(temporary: Path, path: Path) -> None:
    """Gives a file its name unless that is taken."""
    try:
        os.link(temporary, path)  # the name appears together with its content
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        temporary.replace(path)


def _read(
    path: Path, parse: Callable[[bytes], _T], max_bytes: int, error_type: type[TallystickError]
) -> _T:
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)
        if len(data) > max_bytes:
            raise SavedTextError(f"it has more than {max_bytes:,} bytes")
        return parse(data)
    except OSError as error:
        raise error_type(f"{path} cannot be read: {error.strerror}.") from error
    except SavedTextError as error:
        raise error_type(f"{path} cannot be read: {error}.") from error
