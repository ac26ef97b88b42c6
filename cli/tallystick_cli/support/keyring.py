"""Looks up the key files in the profile's `keys/` directory.

`keys/` holds one file per local key, including channel keys, which sign only vouchers. A key file
records its principal but not its scope, so the key with the same name as its principal, which
`tallystick principal new` created, is preferred over the principal's other keys.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.keys.keyfile import KeyFile, read_key_file
from tallystick.profile import KEYS_DIRECTORY, key_path
from tallystick_cli.support.ids import parse_public_key
from tallystick_ledger.ids import PrincipalId, PublicKey

CHANNEL_PREFIX: Final = "channel-"


@dataclass(frozen=True, slots=True)
class LocalKey:
    """A local key file with its name, path and contents.

    `name` is the value that `-k NAME` accepts.
    """

    name: str
    path: Path
    content: KeyFile


def local_keys(directory: Path, first: Iterable[str] = ()) -> Iterator[LocalKey]:
    """Yields the readable key files in `keys/`, except channel keys.

    Those named in `first` come first, and then the others by name.
    """
    paths = {path.name: path for path in (directory / KEYS_DIRECTORY).glob("*.key")}
    for name in chain((f"{each}.key" for each in first), sorted(paths)):
        path = paths.pop(name, None)
        if path is None or name.startswith(CHANNEL_PREFIX):
            continue
        try:
            yield LocalKey(path.stem, path, read_key_file(path))
        except ConfigurationError:
            continue  # `tallystick key show NAME` reports the error


def resolve_key(directory: Path, text: str) -> PublicKey:
    """Resolves a key name, key file path or hex string to a public key.

    Raises:
        InvalidArgument: `text` is none of these.
        ConfigurationError: The key file is invalid.
    """
    path = key_path(directory, text.strip())
    if path.is_file():
        return read_key_file(path).key.public_key
    try:
        return parse_public_key(text.strip())
    except InvalidArgument:
        raise InvalidArgument(
            f"Key not found: {text!r} is neither a key name in {directory / KEYS_DIRECTORY} nor a "
            "public key.",
            advice="Run `tallystick key list` to see the names. A public key has 64 hexadecimal "
            "digits.",
        ) from None


def key_principal(directory: Path, text: str) -> PrincipalId | None:
    """Returns the principal recorded in a key's local file, or None."""
    key = resolve_key(directory, text)
    found = (held.content for held in local_keys(directory) if held.content.key.public_key == key)
    return next((content.principal for content in found), None)


def key_name(directory: Path, key: PublicKey) -> str:
    """Returns the name of a key's local file, or the key in hex if there is none."""
    names = (held.name for held in local_keys(directory) if held.content.key.public_key == key)
    return next(names, key.hex())
