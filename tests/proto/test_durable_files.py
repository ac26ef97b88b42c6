"""A file is on the disk before it gets its name, and a failed write leaves nothing behind."""

import os
import stat

import pytest

from tallystick_proto.durable_files import OWNER_ONLY, atomic_write, new_file


def test_the_whole_content_is_synced_before_the_file_is_replaced(tmp_path, monkeypatch):
    path, unfinished, synced = tmp_path / "key", tmp_path / "key.new", []
    path.write_bytes(b"old")
    monkeypatch.setattr(os, "fsync", lambda x: synced.append((os.fstat(x), path.read_bytes())))
    with atomic_write(path, unfinished, OWNER_ONLY) as file:
        assert stat.S_IMODE(unfinished.stat().st_mode) == 0o600
        file.write(b"newer")
    ((status, visible),) = synced
    assert (status.st_ino, status.st_size, visible) == (path.stat().st_ino, 5, b"old")
    assert (path.read_bytes(), [*tmp_path.iterdir()]) == (b"newer", [path])


def test_a_failed_rename_leaves_no_unfinished_file(tmp_path):
    (path := tmp_path / "folder").mkdir()
    with pytest.raises(IsADirectoryError), atomic_write(path, tmp_path / "new", OWNER_ONLY):
        pass
    assert [*tmp_path.iterdir()] == [path]


def test_a_file_whose_name_ends_like_an_unfinished_one_is_kept(tmp_path):
    path = tmp_path / "INCARNATION.new"
    with atomic_write(path, path, OWNER_ONLY) as file:
        file.write(b"pending")
    assert path.read_bytes() == b"pending"


def test_a_new_file_neither_overwrites_nor_deletes_an_existing_one(tmp_path):
    (path := tmp_path / "seed").write_bytes(b"secret")
    with pytest.raises(FileExistsError), new_file(path):
        pass
    assert path.read_bytes() == b"secret"
