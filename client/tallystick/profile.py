"""Client settings from `tallystick.toml` and environment variables.

A profile is a TOML file, selected by `TALLYSTICK_PROFILE` or `--profile`. The default is the first
of:

1. `tallystick.toml` in the current directory,
2. `tallystick.toml` in `~/.config/tallystick`,
3. the cluster that `tallystick cluster up` creates in `tallystick-cluster`, unless
   `TALLYSTICK_ENDPOINTS` is set.

Example:
    endpoints = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]
    ca = "ca.pem"                  # CAs that sign the nodes' certificates
    genesis = "genesis.bin"        # or: ledger_id = "64 hexadecimal digits"
    key = "keys/alice.key"         # the signing key; optional for read-only use
    read_key = "keys/reader.key"   # the key for reads, if different
    valid_for_s = 60               # the lifetime of an envelope
    # insecure = true              # instead of ca: disables TLS, for local tests only

After a membership change, the client caches the membership in `members-….json` next to the profile,
and tries those nodes before `endpoints`.

Environment variables override the file: `TALLYSTICK_ENDPOINTS` (comma-separated), `TALLYSTICK_CA`,
`TALLYSTICK_KEY` and so on. Paths in the file are relative to the file.
"""

import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from tallystick import limits
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer, is_key_file, read_key_file
from tallystick.texts.escaping import for_shell
from tallystick.texts.hexadecimal import digits_of
from tallystick.texts.text_files import read_bytes, read_text, write_text
from tallystick_ledger.config.settings import PREFIX, locate_problem, misspelt_variable, must_be
from tallystick_ledger.config.text_files import decode_text, strip_lines
from tallystick_ledger.config.toml_json_parsing import did_you_mean, parse_json, parse_toml
from tallystick_ledger.errors import LedgerError, SavedTextError, UnknownRulesError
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
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The settings that a client needs to connect to a ledger. `load_profile` returns them.

    Attributes:
        endpoints: The `host:port` client address of each node.
        ca: A PEM file of trusted CA certificates.
        insecure: Whether to connect without TLS.
        genesis: The ledger's genesis file.
        ledger_id: The ledger ID in hex, as an alternative to `genesis`.
        key: The key file for signing.
        read_key: The key file for reads. Defaults to `key`.
        valid_for_s: The lifetime of new envelopes, in seconds.
        attempt_timeout_s: Seconds to wait for a response before trying another node.
    """

    endpoints: tuple[str, ...]
    ca: Path | None = None
    insecure: bool = False
    genesis: Path | None = None
    ledger_id: str | None = None
    key: Path | None = None
    read_key: Path | None = None
    valid_for_s: float = limits.DEFAULT_VALID_FOR_S
    attempt_timeout_s: float = limits.DEFAULT_ATTEMPT_TIMEOUT_S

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
        except UnknownRulesError as error:
            raise ConfigurationError(f"{self.genesis}: {error}.") from error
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


def load_profile(path: Path | str | None = None) -> Profile:
    """Loads a profile and applies overrides from environment variables.

    Args:
        path: A profile file, a directory that contains `tallystick.toml`, or a directory created by
            `tallystick cluster up`, whose operator becomes the signer. None searches the default
            locations. Without a file, all settings must come from the environment.

    Raises:
        ConfigurationError: The file is missing or not TOML, a setting is missing or invalid, or an
            environment variable is misspelled.
    """
    misspelt = misspelt_variable(os.environ)
    if misspelt:
        raise ConfigurationError(misspelt, advice="Correct or remove the variable.")
    file = find_profile(path)
    text = "" if file is None else read_text(file)
    lines = {} if file is None else _parse_profile(file, text)
    if file is None and not _has_endpoints_variable():
        raise ConfigurationError(
            f"No profile found: there is no {FILE_NAME} in the current directory or in "
            f"{USER_DIRECTORY}, and no {CLUSTER_DIRECTORY} in the current directory.",
            advice=_missing_profile_advice(),
        )
    variables = {
        setting: name
        for name, value in os.environ.items()
        for setting in _READERS
        if value and name.lower() == f"{PREFIX}{setting}".lower()
    }
    try:
        return _validate(lines | {setting: os.environ[x] for setting, x in variables.items()})
    except _SettingError as error:
        found = locate_problem(
            error.keys, error.reason, path=file or "", text=text, variables=variables.values()
        )
        raise ConfigurationError(
            f"Invalid profile: {found}.",
            advice=f"Correct {file or 'the variables of the environment'}.",
        ) from None


def _missing_profile_advice() -> str:
    """Returns the advice for a user who has no profile.

    If subdirectories have profiles, it suggests up to three of them instead of `cluster up`,
    because that user already has a ledger.
    """
    files = (each for name in (FILE_NAME, CLUSTER_FILE) for each in Path().glob(f"*/{name}"))
    found = sorted({str(each.parent) for each in files})
    if not found:
        return "Run `tallystick cluster up` to start a local ledger, or pass --profile FILE."
    options = " or ".join(f"--profile {for_shell(each)}" for each in found[:3])
    return f"Pass {options}, or set {PATH_VARIABLE}."


def write_profile(
    path: Path,
    *,
    endpoints: tuple[str, ...],
    ca: str | None = "ca.pem",
    genesis: str = "genesis.bin",
    key: str | None = None,
) -> None:
    """Writes a profile file, storing the `ca`, `genesis` and `key` paths as given."""
    import tomlkit  # noqa: PLC0415 - few programs write a profile

    trust = {"insecure": True} if ca is None else {"ca": ca}
    values = {"endpoints": [*endpoints], **trust, "genesis": genesis}
    write_text(path, tomlkit.dumps(values if key is None else values | {"key": key}))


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
    if not _has_endpoints_variable():  # otherwise the environment selects a different ledger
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


def _has_endpoints_variable() -> bool:
    return any(value and name.upper() == f"{PREFIX}ENDPOINTS" for name, value in os.environ.items())


def _find_in_directory(directory: Path) -> Path | None:
    files = (directory / FILE_NAME, directory / CLUSTER_FILE)
    return next((file for file in files if file.is_file()), None)


def _parse_profile(file: Path, text: str) -> dict[str, object]:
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
        return read_bytes(path)
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}.") from error


class _SettingError(Exception):
    """A setting is invalid. Without `keys`, the settings do not fit together."""

    def __init__(self, reason: str, *keys: str) -> None:
        self.reason, self.keys = reason, keys


def _validate(given: Mapping[str, object]) -> Profile:
    """Reports an unknown setting before a missing one, which it may be a misspelling of."""
    for name in given:
        if name not in _READERS:
            raise _SettingError(f"is unknown{did_you_mean(name, _READERS)}", name)
    settings: dict[str, Any] = {}
    for name, value in given.items():
        try:
            settings[name] = _READERS[name](value)
        except ValueError as error:
            raise _SettingError(str(error), name) from None
    if "endpoints" not in settings:
        raise _SettingError("is missing", "endpoints")
    profile = Profile(**settings)
    if (profile.ca is None) != profile.insecure:
        raise _SettingError("set exactly one of ca and insecure = true")
    if profile.genesis is None and profile.ledger_id is None:
        raise _SettingError("set genesis or ledger_id")
    return profile


def _endpoints(value: object) -> tuple[str, ...]:
    if isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    if isinstance(value, list) and value and all(isinstance(each, str) for each in value):
        return tuple(value)
    raise ValueError(must_be('a list of addresses, such as ["127.0.0.1:7401"]', value))


def _path(value: object) -> Path:
    if isinstance(value, str | Path):
        return Path(value)
    raise ValueError(must_be("a string in quotes", value))


def _boolean(value: object) -> bool:
    if (word := str(value).lower()) in _BOOLEANS:
        return _BOOLEANS[word]
    raise ValueError(must_be("true or false", value))


def _ledger_id(value: object) -> str:
    if isinstance(value, str) and re.fullmatch("[0-9a-f]{64}", digits := digits_of(value).lower()):
        return digits
    raise ValueError(must_be("64 hexadecimal digits in quotes", value))


def _seconds(value: object) -> float:
    with suppress(ValueError):
        if 0 < (seconds := float(str(value))) <= limits.MAX_PROFILE_TIMEOUT_S:
            return seconds
    raise ValueError(must_be(f"a number above 0 and at most {limits.MAX_PROFILE_TIMEOUT_S}", value))


# Each reader takes a value from the file, or the text of a variable.
_READERS: Final[dict[str, Callable[[object], object]]] = {
    "endpoints": _endpoints,
    **dict.fromkeys(_PATHS, _path),
    "insecure": _boolean,
    "ledger_id": _ledger_id,
    "valid_for_s": _seconds,
    "attempt_timeout_s": _seconds,
}
