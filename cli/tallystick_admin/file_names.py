"""The names of the files in an operator's directory."""

from pathlib import Path
from typing import Final

from tallystick.profile import KEYS_DIRECTORY

OPERATOR_KEY_FILE: Final = "operator.key"
AUTHORITY_DIRECTORY: Final = "authority"
LATER_AUTHORITY_PREFIX: Final = "authority-from-"


def find_authority(directory: Path) -> Path:
    """Returns the CA's directory: next to the profile, or in a shop's offline folder.

    A shop keeps each later CA as `authority-from-YEAR`, and the latest of those wins.
    """
    beside = directory / AUTHORITY_DIRECTORY
    offline = directory / KEYS_DIRECTORY / AUTHORITY_DIRECTORY
    first = offline if offline.is_dir() and not beside.exists() else beside
    return max(offline.parent.glob(f"{LATER_AUTHORITY_PREFIX}????"), default=first)
