"""Which of RocksDB's errors at a start are worth another start."""

from pathlib import Path

import pytest

from tallystick_node.errors import StartRefusedError, TemporaryStartError
from tallystick_node.storage.database import _translate_errors


@pytest.mark.parametrize(
    ("cause", "is_temporary", "said"),
    [
        ("While lock file: db/LOCK: Resource temporarily unavailable", True, "already running"),
        ("While appending to file: db/7.sst: No space left on device", True, "No space left"),
        ("While appending to file: db/7.sst: Disk quota exceeded", True, "quota exceeded"),
        ("While open a file for appending: db/LOG: Permission denied", False, "Permission denied"),
    ],
)
def test_a_lock_or_a_full_disk_is_temporary(cause, is_temporary, said):
    with pytest.raises(StartRefusedError, match=said) as caught, _translate_errors(Path("db")):
        raise OSError(f"IO error: {cause}")
    assert isinstance(caught.value, TemporaryStartError) == is_temporary
