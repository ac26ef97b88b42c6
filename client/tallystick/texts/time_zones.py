"""Loads time zones from the system's tz database or the `tzdata` package, whichever is newer.

Time zone rules change at short notice. Python's `zoneinfo` prefers the system's database regardless
of age, and container images often have one that is years old. This module compares the versions,
from the first line of IANA's `tzdata.zi`: `# version 2026f`.
"""

import zoneinfo
from functools import cache
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import Path
from typing import Final

_FILE: Final = "tzdata.zi"
_HEAD: Final = "# version "


@cache
def database() -> str:
    """Returns the version of the tz database in use, such as `2025b`."""
    return max(_read_version(_tzdata_package()), _system_version())


@cache
def time_zone(name: str) -> zoneinfo.ZoneInfo:
    """Loads a time zone from the newest available tz database.

    Raises:
        LookupError, ValueError, OSError: The zone does not exist.
    """
    zone = zoneinfo.ZoneInfo(name)
    file = _tzdata_package().joinpath(*name.split("/"))
    if database() == _system_version() or not file.is_file():
        return zone
    with file.open("rb") as opened:
        return zoneinfo.ZoneInfo.from_file(opened, key=name)


def _tzdata_package() -> Traversable:
    return files("tzdata").joinpath("zoneinfo")


@cache
def _system_version() -> str:
    return next(filter(None, map(_read_version, map(Path, zoneinfo.TZPATH))), "")


def _read_version(folder: Traversable) -> str:
    try:
        with folder.joinpath(_FILE).open(encoding="ascii") as file:
            head = file.readline()
    except (OSError, ValueError):
        return ""
    return head.removeprefix(_HEAD).strip() if head.startswith(_HEAD) else ""
