"""Time-zone files are read as editors and programs save them, with exact instants."""

from pathlib import Path

import pytest

from tallystick_cli.commands.zone import _read
from tallystick_cli.support.output import CommandFailed

ZONE = """{
  "name": "Asia/Shanghai",
  "from_ns": 1767225600000000001,
  "horizon_ns": 1798761600000000000,
  "first_offset_s": 28800,
  "transitions": [[1780000000000000000, 32400]]
}
"""


def test_zone_file_tolerates_editor_formatting(tmp_path: Path) -> None:
    path = tmp_path / "zone.json"
    path.write_text(ZONE)
    name, table = _read(path)
    assert (name, table.from_ns, table.first_offset_s) == (
        "Asia/Shanghai",
        1767225600000000001,
        28800,
    )
    assert table.transitions == ((1780000000000000000, 32400),)
    path.write_bytes(ZONE.replace("\n", "\r\n").encode("utf-16"))
    assert _read(path) == (name, table)
    numbers = ZONE.replace("1767225600000000001", '"1767225600000000001"').replace(
        "28800", "28800.0"
    )
    path.write_text(numbers.replace('"name"', '"comment": "by hand", "name"'))
    assert _read(path) == (name, table)


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("1767225600000000001", "1767.5", "from_ns must be a whole number"),
        ("28800", '"8 h"', "first_offset_s must be a whole number"),
        ('"name"', '"nmae"', "name is missing"),
        (", 32400", "", "transitions[0][1] is missing"),
        ("}", "", "line 6, column 48"),
    ],
)
def test_invalid_zone_file_error_names_the_location(
    tmp_path: Path, old: str, new: str, told: str
) -> None:
    path = tmp_path / "zone.json"
    path.write_text(ZONE.replace(old, new))
    with pytest.raises(CommandFailed) as caught:
        _read(path)
    assert told in caught.value.message
