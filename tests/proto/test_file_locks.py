"""The locks exclude, and are excluded by, any other process that calls flock(2)."""

import fcntl
from contextlib import nullcontext

import pytest

from tallystick_proto.file_locks import holding_lock


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("held", [fcntl.LOCK_SH, fcntl.LOCK_EX])
def test_only_shared_locks_are_held_together(tmp_path, held, is_shared):
    path, is_granted = tmp_path / "lock", is_shared and held == fcntl.LOCK_SH
    with path.open("w") as other:
        fcntl.flock(other, held)
        expected = nullcontext() if is_granted else pytest.raises(BlockingIOError)
        with expected, holding_lock(path, is_shared=is_shared, wait=False):
            pass


def test_a_directory_is_locked_until_the_end_of_the_block(tmp_path):
    with holding_lock(tmp_path), pytest.raises(BlockingIOError), holding_lock(tmp_path, wait=False):
        pass
    with holding_lock(tmp_path, wait=False):
        assert not [*tmp_path.iterdir()]
