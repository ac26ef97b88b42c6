"""Error messages of commands when the operating system denies a file operation."""

from pathlib import Path

import pytest
from tests.client.whole_command import run


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("audit {} --genesis {}", "File or directory not found: {}."),
        ("dev --dir {}", "{}: Not a directory."),
        (
            "node keys {} --raft-id 1 --authority {}",
            "Failed to create the keys: {}: Not a directory.",
        ),
    ],
)
def test_os_error_names_file_and_reason_without_errno(
    command: str, reason: str, tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    below = tmp_path / "file" / "below"
    ran = run(*command.replace("{}", str(below)).split())
    assert f"tallystick: {reason.format(below)}" in ran.err
    assert ran.exit_code
    assert "Errno" not in ran.err
