"""The key files beside a profile: what they are called, and whose they are.

`keys/` holds a file for each key of this machine, and those of channels, which sign vouchers only.
A file says to which principal its key belongs, but not its scope. So the key named like its
principal in the address book, which is the first one that `tallystick principal new` made, comes
before that principal's other keys.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.cli.support.ids import public_key
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.keys.keyfile import KeyFile, read_key_file
from tallystick.profile import KEYS_DIRECTORY, key_path
from tallystick_ledger.ids import PrincipalId, PublicKey

CHANNEL_PREFIX: Final = "channel-"


@dataclass(frozen=True, slots=True)
class HeldKey:
    """A key file of this machine.

    Attributes:
        name: As `-k NAME` takes it.
        path: Its file.
        content: What it holds.
    """

    name: str
    path: Path
    content: KeyFile


def held_keys(directory: Path) -> Iterator[HeldKey]:
    """Yields the usable key files beside a profile, by name; those of channels are left out."""
    for path in sorted((directory / KEYS_DIRECTORY).glob("*.key")):
        if path.name.startswith(CHANNEL_PREFIX):
            continue
        try:
            yield HeldKey(path.stem, path, read_key_file(path))
        except ConfigurationError:
            continue  # `tallystick key show NAME` says what is wrong with it


def key_named(directory: Path, text: str) -> PublicKey:
    """Returns the public key that a name, a key file or 64 hexadecimal digits mean.

    Raises:
        InvalidArgument: None of them.
        ConfigurationError: The key file is not usable.
    """
    path = key_path(directory, text.strip())
    if path.is_file():
        return read_key_file(path).key.public_key
    try:
        return public_key(text.strip())
    except InvalidArgument:
        raise InvalidArgument(
            f"{text!r} is not the name of a key in {directory / KEYS_DIRECTORY}, "
            "and not a public key.",
            advice="`tallystick key list` lists the names. A public key has 64 hexadecimal digits.",
        ) from None


def principal_of(directory: Path, text: str) -> PrincipalId | None:
    """Returns the principal of a key as its file has it; `text` as for `key_named`."""
    key = key_named(directory, text)
    found = (held.content for held in held_keys(directory) if held.content.key.public_key == key)
    return next((content.principal for content in found), None)


def key_name(directory: Path, key: PublicKey) -> str:
    """Returns the name of a public key, or its digits where no key file has it."""
    names = (held.name for held in held_keys(directory) if held.content.key.public_key == key)
    return next(names, key.hex())
