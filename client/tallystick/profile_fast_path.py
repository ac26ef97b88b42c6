"""Loads an ordinary profile without pydantic, whose import takes a fifth of a short program's time.

Any other profile, and every invalid one, goes through `profile.load_profile`.
"""

import os
import sys
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING

from tallystick import limits
from tallystick.profile_files import ProfileFiles, find_profile, parse_profile
from tallystick.texts.text_files import read_text
from tallystick_ledger.config.settings import PREFIX, misspelt_variable

if TYPE_CHECKING:
    from tallystick.profile import Profile


@dataclass(kw_only=True)
class OrdinaryProfile(ProfileFiles):
    """A profile that sets only its endpoints and files. It has the attributes of `Profile`."""

    endpoints: tuple[str, ...]
    ca: Path | None
    genesis: Path | None
    key: Path | None
    read_key: Path | None
    insecure: bool = False
    ledger_id: str | None = None
    valid_for_s: float = limits.DEFAULT_VALID_FOR_S
    attempt_timeout_s: float = limits.DEFAULT_ATTEMPT_TIMEOUT_S


def load_settings(path: Path | str | None) -> "OrdinaryProfile | Profile":
    """Returns the same settings as `load_profile`, and raises the same errors."""
    # Once that module is imported, there is nothing to gain, and a test may have patched it.
    if "tallystick.profile" not in sys.modules and (ordinary := _load_fast_path(path)):
        return ordinary
    from tallystick.profile import load_profile  # noqa: PLC0415 - pydantic is slow

    return load_profile(path)


def _load_fast_path(path: Path | str | None) -> OrdinaryProfile | None:
    overrides = {f"{PREFIX}{each.name}".lower() for each in fields(OrdinaryProfile)}
    if overrides.intersection(map(str.lower, os.environ)) or misspelt_variable(os.environ):
        return None
    if (file := find_profile(path)) is None:
        return None
    settings = parse_profile(file, read_text(file))
    endpoints = settings.pop("endpoints", None)
    if not isinstance(endpoints, list) or {type(each) for each in endpoints} != {str}:
        return None
    paths = {name: each for name, each in settings.items() if isinstance(each, Path)}
    if paths != settings or not {"ca", "genesis"} <= paths.keys():
        return None
    return OrdinaryProfile(
        endpoints=tuple(endpoints),
        ca=paths["ca"],
        genesis=paths["genesis"],
        key=paths.get("key"),
        read_key=paths.get("read_key"),
    )
