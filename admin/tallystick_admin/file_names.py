"""The names of the files in an operator's directory."""

from pathlib import Path
from typing import Final

from tallystick.profile import KEYS_DIRECTORY

OPERATOR_KEY_FILE: Final = "operator.key"
AUTHORITY_DIRECTORY: Final = "authority"


def find_authority(directory: Path) -> Path:
    """Returns the CA's directory: next to the profile, or in a shop's offline folder."""
    beside = directory / AUTHORITY_DIRECTORY
    offline = directory / KEYS_DIRECTORY / AUTHORITY_DIRECTORY
    return offline if offline.is_dir() and not beside.exists() else beside
