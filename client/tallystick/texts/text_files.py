"""Reads files with size limits, and writes them atomically.

Reads decode with `tallystick_ledger.config.text_files`, and their errors name the file. A write
leaves either the old file or the new one, even after a power failure. Commands hold a file's lock
while they modify it.
"""

import codecs
import errno
import io
import secrets
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, Final, TypeVar

from tallystick.errors import ConfigurationError, InvalidArgument, TallystickError
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.config.toml_json_parsing import parse_json, parse_toml
from tallystick_ledger.errors import SavedTextError
from tallystick_proto.durable_files import OWNER_ONLY, atomic_write, sync_directory
from tallystick_proto.file_locks import holding_lock

# Larger than any handwritten file.
MAX_BYTES: Final = 16 << 20
_BLOCK_BYTES: Final = 1 << 20
_T = TypeVar("_T")


def read_bytes(path: Path, max_bytes: int = MAX_BYTES) -> bytes:
    """Reads a file. Raises `OSError` if that fails, or if it has more than `max_bytes`."""
    with path.open("rb") as file:
        return read_stream(file, max_bytes)


def read_stream(stream: BinaryIO, max_bytes: int = MAX_BYTES) -> bytes:
    """Reads to the end of a stream. Raises `OSError` if it has more than `max_bytes`."""
    data = stream.read(max_bytes + 1)
    _require_size(len(data), max_bytes)
    return data


def _require_size(size_bytes: int, max_bytes: int) -> None:
    if size_bytes > max_bytes:
        raise OSError(errno.EFBIG, f"the file is larger than {max_bytes:,} bytes")


def read_text(
    path: Path,
    *,
    max_bytes: int = MAX_BYTES,
    error_type: type[TallystickError] = ConfigurationError,
) -> str:
    """Reads a text file of at most `max_bytes`, or raises `error_type`.

    Use `InvalidArgument` for a command-line argument.

    Raises:
        TallystickError: The file cannot be read or is not text. The message gives the location.
    """
    return _read(path, decode_text, max_bytes, error_type)


def read_lines(path: Path, *, max_bytes: int, error_type: type[TallystickError]) -> Iterator[str]:
    """Yields the lines of `read_text`, with their newlines. UTF-8 is read a block at a time."""
    with _naming_file(path, error_type), path.open("rb") as file:
        mark, size, line_count = b"", 0, 0
        while block := file.read(_BLOCK_BYTES):
            is_utf_16 = not size and block.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
            block += file.read(max_bytes) if is_utf_16 else file.readline(max_bytes)
            _require_size(size := size + len(block), max_bytes)
            try:
                text = decode_text(mark + block)
            except SavedTextError as error:
                raise SavedTextError(error.reason, line_count + error.line, error.column) from error
            yield from io.StringIO(text)
            # Only the first block can have a byte-order mark of its own.
            mark, line_count = codecs.BOM_UTF8, line_count + text.count("\n")


def decode(data: bytes) -> str:
    """Decodes the content of a text file, or raises `InvalidArgument` with the reason."""
    try:
        return decode_text(data)
    except SavedTextError as error:
        raise InvalidArgument(str(error)) from error


def read_toml(
    path: Path, *, error_type: type[TallystickError] = ConfigurationError
) -> dict[str, Any]:
    return _read(path, lambda data: parse_toml(decode_text(data)), MAX_BYTES, error_type)


def read_json(
    path: Path,
    *,
    error_type: type[TallystickError] = ConfigurationError,
) -> Any:  # noqa: ANN401
    return _read(path, lambda data: parse_json(decode_text(data)), MAX_BYTES, error_type)


def write_text(path: Path, text: str, *, mode: int | None = None, replace: bool = True) -> None:
    """Writes a UTF-8 text file atomically and durably.

    Args:
        path: The file to write. Symlinks are followed, and devices and pipes are written directly.
        text: The contents.
        mode: The permissions. Defaults to the replaced file's, or else to the system's default.
        replace: Whether to overwrite an existing file.

    Raises:
        FileExistsError: The file exists, and `replace` is false.
        OSError: The file cannot be written.
    """
    # no temporary file: a key sent to a pipe must never reach the disk
    if replace and _is_special(path):
        path.write_text(text, encoding="utf-8", newline="\n")
        return
    with atomic_replace(path, mode=mode, usual=0o666, replace=replace) as new:
        new.write_text(text, encoding="utf-8", newline="\n")


@contextmanager
def atomic_replace(
    path: Path, *, mode: int | None = None, usual: int = OWNER_ONLY, replace: bool = True
) -> Iterator[Path]:
    """Yields a temporary path that atomically replaces `path` if the `with` body succeeds.

    See `write_text` for arguments and errors. A new file gets the permissions `usual` minus the
    umask. They default to owner-only, because account data is private. The body must write to the
    yielded file, and not put another in its place.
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
    with atomic_write(path, new, usual if mode is None else OWNER_ONLY, replace=replace):
        yield new
        if mode is not None:
            new.chmod(mode)  # exact, regardless of the umask
    sync_directory_if_supported(path.parent)


def _is_special(path: Path) -> bool:
    """Whether `path` exists but is not a regular file, such as a pipe or a device."""
    return path.exists() and not path.is_file()


def sync_directory_if_supported(directory: Path) -> None:
    """Fsyncs a directory, except on Windows and on the network mounts that refuse it."""
    with suppress(OSError):
        sync_directory(directory)


def locked(
    path: Path, *, is_shared: bool = False, wait: bool = True
) -> AbstractContextManager[None]:
    """Holds an advisory lock on `path`, using a lock file next to it.

    The lock file is separate because `path` itself gets replaced.

    Raises:
        BlockingIOError: Another process has the lock, and `wait` is false.
    """
    path = path.resolve()
    lock_file = path.with_name(f".{path.name}.lock")
    return holding_lock(lock_file, create=True, is_shared=is_shared, wait=wait)


def _read(
    path: Path, parse: Callable[[bytes], _T], max_bytes: int, error_type: type[TallystickError]
) -> _T:
    with _naming_file(path, error_type):
        return parse(read_bytes(path, max_bytes))


@contextmanager
def _naming_file(path: Path, error_type: type[TallystickError]) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise error_type(f"{path} cannot be read: {error.strerror}.") from error
    except SavedTextError as error:
        raise error_type(f"{path} cannot be read: {error}.") from error
