"""Text files are read as editors save them, and written atomically and separately."""

import errno
import fcntl
import os
import stat
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.statements.exports.csv_files import Reader, write_rows
from tallystick.texts import text_files
from tallystick.texts.text_files import locked, read_json, read_text, read_toml, write_text


def test_text_file_is_read_in_common_editor_encodings(tmp_path: Path) -> None:
    path = tmp_path / "a file.TOML"
    path.write_bytes('a = "zoë"\r\n'.encode("utf-16"))
    assert read_text(path) == 'a = "zoë"\n'
    assert read_toml(path) == {"a": "zoë"}
    path.write_bytes(b"\xef\xbb\xbf[1, 2]")
    assert read_json(path) == [1, 2]


def test_an_error_names_file_line_and_cause(tmp_path: Path) -> None:
    path = tmp_path / "prices.json"
    path.write_bytes('{\n"zoë": 1}'.encode("cp1252"))
    with pytest.raises(ConfigurationError, match=r"prices\.json .* line 2, column 4: .*UTF-8"):
        read_json(path)
    with pytest.raises(InvalidArgument, match="larger than 3 bytes"):
        read_text(path, max_bytes=3, error_type=InvalidArgument)
    for missing in (tmp_path, tmp_path / "none"):
        with pytest.raises(ConfigurationError, match="cannot be read"):
            read_text(missing)


both_ways = pytest.mark.parametrize(
    "write",
    [
        lambda path: write_text(path, "a\n1\n"),
        lambda path: write_rows(path, ["a"], [{"a": 1}], Reader.PROGRAM),
    ],
)


@both_ways
def test_writing_to_a_pipe_does_not_replace_it(
    tmp_path: Path, write: Callable[[Path], object]
) -> None:
    """For example /dev/null, which root could replace with a regular file."""
    pipe, link = tmp_path / "pipe", tmp_path / "link"
    os.mkfifo(pipe)
    link.symlink_to(pipe)
    with ThreadPoolExecutor(1) as other:
        for path in (pipe, link):
            read = other.submit(pipe.read_text)
            write(path)
            assert read.result(10) == "a\n1\n"
    assert pipe.is_fifo()
    assert set(tmp_path.iterdir()) == {pipe, link}


def test_writing_to_a_device_creates_no_temporary_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_files.tempfile, "TemporaryDirectory", None)
    write_text(Path(os.devnull), "a key")


def test_table_write_follows_symlinks(tmp_path: Path) -> None:
    path, link = tmp_path / "table.csv", tmp_path / "link.csv"
    path.write_text("old")
    link.symlink_to(path)
    write_rows(link, ["a"], [{"a": 1}], Reader.PROGRAM)
    assert path.read_text() == "a\n1\n"
    assert link.is_symlink()


def test_file_is_replaced_atomically_and_keeps_its_permissions(tmp_path: Path) -> None:
    path, link = tmp_path / "book.json", tmp_path / "link.json"
    write_text(path, "old")
    path.chmod(0o660)
    link.symlink_to(path)
    write_text(link, "zoë\n")
    assert path.read_bytes() == "zoë\n".encode()
    assert stat.S_IMODE(path.stat().st_mode) == 0o660
    assert link.is_symlink()
    assert sorted(each.name for each in tmp_path.iterdir()) == ["book.json", "link.json"]


@pytest.mark.parametrize("has_links", [True, False])
def test_exclusive_write_fails_if_the_file_exists(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_links: bool
) -> None:
    def refuse(source: Path, target: Path) -> None:
        raise OSError(errno.EPERM, f"no links: {source} {target}")

    if not has_links:
        monkeypatch.setattr(os, "link", refuse)
    path = tmp_path / "alice.key"
    write_text(path, "first", mode=0o600, replace=False)
    with pytest.raises(FileExistsError):
        write_text(path, "second", mode=0o600, replace=False)
    assert path.read_text() == "first"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert [each.name for each in tmp_path.iterdir()] == ["alice.key"]


@both_ways
def test_a_failed_write_leaves_the_old_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, write: Callable[[Path], object]
) -> None:
    path = tmp_path / "book.json"
    write_text(path, "old")

    def fail(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, f"full: {descriptor}")

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="full"):
        write(path)
    assert path.read_text() == "old"
    assert [each.name for each in tmp_path.iterdir()] == ["book.json"]


def test_file_lock_is_exclusive(tmp_path: Path) -> None:
    path, lock = tmp_path / "book.json", tmp_path / ".book.json.lock"
    with locked(path), lock.open() as other, pytest.raises(BlockingIOError):
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
    with lock.open() as other:
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_lines_are_the_same_wherever_a_block_ends(tmp_path, monkeypatch, encoding):
    path = tmp_path / "log"
    path.write_bytes("é1\r\n\ufeff元\rb\x0cc\n\nend".encode(encoding))
    for size in range(2, 30):
        monkeypatch.setattr(text_files, "_BLOCK_BYTES", size)
        lines = text_files.read_lines(path, max_bytes=99, error_type=InvalidArgument)
        assert [*lines] == ["é1\n", "\ufeff元\n", "b\x0cc\n", "\n", "end"]


def test_a_later_block_reports_its_place_in_the_file(tmp_path, monkeypatch):
    monkeypatch.setattr(text_files, "_BLOCK_BYTES", 2)
    (path := tmp_path / "log").write_bytes(b"one\ntwo\nth\xffee\n")
    with pytest.raises(InvalidArgument) as invalid:
        [*text_files.read_lines(path, max_bytes=99, error_type=InvalidArgument)]
    assert (invalid.value.__cause__.line, invalid.value.__cause__.column) == (3, 3)
    with pytest.raises(InvalidArgument) as long:
        [*text_files.read_lines(path, max_bytes=7, error_type=InvalidArgument)]
    assert long.value.__cause__.errno == errno.EFBIG
