"""Finds a profile, and reads the files that it names. `profile` validates its settings."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer, is_key_file, read_key_file
from tallystick_ledger.config.settings import PREFIX
from tallystick_ledger.config.text_files import decode_text, strip_lines
from tallystick_ledger.config.toml_json_parsing import parse_json, parse_toml
from tallystick_ledger.errors import LedgerError, SavedTextError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.ids import LedgerId, PrincipalId, operator_principal
from tallystick_ledger.signing.keys import SigningKey

FILE_NAME: Final = "tallystick.toml"
# Written by `tallystick cluster up`. Its directory can be used as a profile.
CLUSTER_FILE: Final = "cluster.json"
CLUSTER_DIRECTORY: Final = "tallystick-cluster"
# The directory of key files, next to the profile.
KEYS_DIRECTORY: Final = "keys"
# The profile to hand out, next to an operator's. It has the addresses for other machines.
CLIENT_DIRECTORY: Final = "client"
PATH_VARIABLE: Final = f"{PREFIX}PROFILE"
USER_DIRECTORY: Final = Path("~/.config/tallystick")
_PEM: Final = "-----BEGIN CERTIFICATE-----"
_PEM_END: Final = "-----END CERTIFICATE-----"
_PATHS: Final = ("ca", "genesis", "key", "read_key")


class ProfileFiles:
    """Reads the certificates, the genesis and the keys that a subclass's settings name."""

    if TYPE_CHECKING:  # pydantic would take these for the first fields
        ca: Path | None
        genesis: Path | None
        ledger_id: str | None
        key: Path | None
        read_key: Path | None

    def trusted(self) -> bytes | None:
        """Returns the trusted CA certificates as PEM, or None if TLS is disabled.

        Raises:
            ConfigurationError: The CA file cannot be read or contains no PEM certificate.
        """
        if self.ca is None:
            return None
        try:
            text = strip_lines(decode_text(_read(self.ca)))
        except SavedTextError:
            text = ""  # probably a DER certificate
        if _PEM not in text:
            raise ConfigurationError(
                f"{self.ca} contains no PEM certificate, which would begin with {_PEM}.",
                advice="Use the ca.pem that was created with the nodes.",
            )
        if text.count(_PEM) != text.count(_PEM_END):
            raise ConfigurationError(
                f"{self.ca} is truncated: a certificate is missing its {_PEM_END} line.",
                advice="Use the ca.pem that was created with the nodes.",
            )
        return text.encode()

    def read_genesis(self) -> Genesis | None:
        if self.genesis is None:
            return None
        try:
            return Genesis.decode(_read(self.genesis))
        except LedgerError as error:
            raise ConfigurationError(f"{self.genesis} is not a genesis file: {error}.") from error

    def read_ledger_id(self) -> LedgerId:
        """Returns the ledger ID from the genesis file or the `ledger_id` setting.

        Raises:
            ConfigurationError: The genesis cannot be read, or does not match `ledger_id`.
        """
        genesis = self.read_genesis()
        named = LedgerId(bytes.fromhex(self.ledger_id or ""))
        if genesis is None:
            return named
        if named and named != genesis.ledger_id:
            raise ConfigurationError(
                f"{self.genesis} is not the genesis of ledger {self.ledger_id}.",
                advice="Remove either genesis or ledger_id, or use the correct genesis file.",
            )
        return genesis.ledger_id

    def read_signer(self, key: Path | None = None) -> Signer | None:
        """Loads the signer from `key` or the profile's key file, or returns None."""
        path = key or self.key
        return None if path is None else load_signer(path, self.read_genesis())

    def load_read_key(self) -> Signer | SigningKey | None:
        """Loads the profile's read key, or returns None if it has none.

        A read key does not need a principal.
        """
        if self.read_key is None:
            return None
        held = read_key_file(self.read_key)
        return held.key if held.principal is None else held.signer()


def load_signer(path: Path, genesis: Genesis | None) -> Signer:
    """Loads a signer from a key file. For an operator's key, looks up the principal in `genesis`.

    Raises:
        ConfigurationError: The key file is invalid, or the key's principal is unknown.
    """
    key_file = read_key_file(path)
    fallback: PrincipalId | None = None
    if genesis is not None and key_file.key.public_key in genesis.operators:
        position = list(genesis.operators).index(key_file.key.public_key)
        fallback = operator_principal(genesis.ledger_id, position)
    return key_file.signer(fallback)


def find_key(key: Path | str, profile: Path | str | None = None) -> Path:
    """Returns the path of a key given by path or by name. A name means `keys/NAME.key` next to the
    profile.

    A key file with that name in the working directory takes precedence. A directory or an unrelated
    file does not.
    """
    file = find_profile(profile)
    return Path(key).expanduser() if file is None else key_path(file.parent, key)


def key_path(directory: Path, key: Path | str) -> Path:
    """Resolves a key name to a file in `directory/keys` or `directory`. A path stays as it is."""
    path = Path(key).expanduser()
    if path.parent != Path() or is_key_file(path):
        return path
    named = directory / KEYS_DIRECTORY / f"{path.name}.key"
    if not named.exists() and is_key_file(beside := directory / named.name):
        return beside
    if not (named.exists() or path.exists()) and is_key_file(full := named.with_name(path.name)):
        return full
    return path if path.is_file() and not named.exists() else named


def find_profile(path: Path | str | None = None) -> Path | None:
    """Returns the path of the profile file to use, or None if none is found."""
    named = path or os.environ.get(PATH_VARIABLE)
    if named:
        file = Path(named).expanduser()
        return _find_in_directory(file) or file / FILE_NAME if file.is_dir() else file
    directories = [Path(), USER_DIRECTORY.expanduser()]
    if not has_endpoints_variable():  # otherwise the environment selects a different ledger
        directories.append(Path(CLUSTER_DIRECTORY))
    for directory in directories:
        found = _find_in_directory(directory)
        if found is not None:
            return found
    return None


def members_path(file: Path | None, ledger: Genesis | LedgerId) -> Path | None:
    """Returns the path of the membership cache next to a profile, or None."""
    if file is None or not isinstance(ledger, Genesis):
        return None
    return file.parent / file_name(ledger.ledger_id)


def has_endpoints_variable() -> bool:
    return any(value and name.upper() == f"{PREFIX}ENDPOINTS" for name, value in os.environ.items())


def _find_in_directory(directory: Path) -> Path | None:
    files = (directory / FILE_NAME, directory / CLUSTER_FILE)
    return next((file for file in files if file.is_file()), None)


def parse_profile(file: Path, text: str) -> dict[str, object]:
    """Parses a profile or cluster file, resolving paths relative to the file."""
    try:
        if file.name == CLUSTER_FILE:
            lines: dict[str, object] = {
                "endpoints": [node["client"] for node in parse_json(text)["nodes"]],
                "ca": "ca.pem",
                "genesis": "genesis.bin",
                "key": "keys/operator.key",
            }
        else:
            lines = parse_toml(text)
    except SavedTextError as error:
        raise ConfigurationError(f"Invalid profile {file}: {error}.") from error
    except (KeyError, TypeError) as error:
        raise ConfigurationError(f"Invalid cluster file {file}: {error}.") from error
    paths = {name: lines[name] for name in _PATHS if isinstance(lines.get(name), str)}
    return lines | {
        name: file.parent / Path(str(said)).expanduser() for name, said in paths.items()
    }


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}.") from error
