"""Zones are read from the newest time-zone database, whichever it is."""

import zoneinfo
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tallystick.errors import InvalidArgument
from tallystick.texts import time_zones, zone_tables

# British Columbia has kept -07:00 since November 2026, which databases before 2026 do not know.
WINTER = datetime(2026, 12, 1, tzinfo=UTC), datetime(2027, 2, 1, tzinfo=UTC)


@pytest.fixture
def system(tmp_path: Path) -> Iterator[Path]:
    """A system time-zone database that a test can fill."""
    caches = (time_zones.database, time_zones.time_zone, time_zones._system_version)
    before = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([tmp_path])
    zoneinfo.ZoneInfo.clear_cache()
    for each in caches:
        each.cache_clear()
    yield tmp_path
    zoneinfo.reset_tzpath(before)
    zoneinfo.ZoneInfo.clear_cache()
    for each in caches:
        each.cache_clear()


def fill(folder: Path, version: str) -> None:
    """Stores Shanghai's data as Vancouver's, so that a test can see which database is read."""
    (folder / "tzdata.zi").write_text(f"# version {version}\n")
    (folder / "America").mkdir()
    table = time_zones._tzdata_package().joinpath("Asia", "Shanghai").read_bytes()
    (folder / "America" / "Vancouver").write_bytes(table)


def offset_h() -> float:
    return zone_tables.make("America/Vancouver", *WINTER).first_offset_s / 3600


def test_outdated_system_tz_database_is_ignored(system: Path) -> None:
    fill(system, "2025b")
    assert offset_h() == -7
    assert time_zones.database() >= "2026b"


def test_newer_system_tz_database_is_preferred(system: Path) -> None:
    fill(system, "2099a")
    assert (offset_h(), time_zones.database()) == (8, "2099a")


def test_tzdata_package_is_used_without_a_system_database(system: Path) -> None:
    assert offset_h() == -7
    assert not list(system.iterdir())
    with pytest.raises(InvalidArgument):
        zone_tables.make("America/Nowhere", *WINTER)
