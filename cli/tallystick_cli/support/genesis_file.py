"""Reads a genesis file named on the command line."""

from pathlib import Path

from tallystick.errors import ConfigurationError
from tallystick.texts.text_files import read_bytes
from tallystick_ledger.errors import LedgerError, UnknownRulesError
from tallystick_ledger.genesis import Genesis


def read_genesis(path: Path) -> Genesis:
    try:
        return Genesis.decode(read_bytes(path))
    except OSError as error:
        raise ConfigurationError(f"Failed to read {path}: {error.strerror}.") from error
    except UnknownRulesError as error:
        raise ConfigurationError(f"{path}: {error}.") from error
    except LedgerError as error:
        raise ConfigurationError(f"{path} is not a valid genesis file: {error}.") from error
