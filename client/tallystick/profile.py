"""Where a ledger is and who signs: from a profile file, the environment, or both.

A profile is TOML. `TALLYSTICK_PROFILE` or `--profile` names it; without them it is the first of

1. `tallystick.toml` in the current directory,
2. `tallystick.toml` in `~/.config/tallystick`,
3. the cluster in `tallystick-cluster`, where `tallystick cluster up` makes one, unless
   `TALLYSTICK_ENDPOINTS` names another ledger.

It says:

    endpoints = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]
    ca = "ca.pem"                  # authorities that sign the nodes' certificates
    genesis = "genesis.bin"        # or: ledger_id = "64 hexadecimal digits"
    key = "keys/alice.key"         # who signs; may be missing for somebody who only reads
    read_key = "keys/reader.key"   # who reads, if not the same
    valid_for_s = 60               # how long an envelope may be ordered
    # insecure = true              # instead of ca: no TLS. For a test on one machine

Once nodes have joined or left, the client keeps who they are in `members-….json` beside the
profile, and asks them before the endpoints.

Every line can come from the environment instead, which wins: `TALLYSTICK_ENDPOINTS` (with commas),
`TALLYSTICK_CA`, `TALLYSTICK_KEY` and so on. Paths in the file are relative to the file.
"""

import os
from pathlib import Path
from typing import Annotated, Final

from pydantic import Field, ValidationError, field_validator, model_validator
from pydantic_settings import BaseSettings, NoDecode, PydanticBaseSettingsSource, SettingsConfigDict

from tallystick import limits
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer, is_key_file, read_key_file
from tallystick.texts.hexadecimal import digits_of
from tallystick.texts.text_files import read_text, write_text
from tallystick_ledger.config.documents import parse_json, parse_toml
from tallystick_ledger.config.settings import PREFIX, complaint, misspelt_variable
from tallystick_ledger.config.text_files import decode_text, tidy_lines
from tallystick_ledger.errors import LedgerError, SavedTextError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.ids import LedgerId, PrincipalId, operator_principal
from tallystick_ledger.signing.keys import SigningKey

FILE_NAME: Final = "tallystick.toml"
# What `tallystick cluster up` writes; its directory implies a profile.
CLUSTER_FILE: Final = "cluster.json"
CLUSTER_DIRECTORY: Final = "tallystick-cluster"
# Beside a profile; holds key files.
KEYS_DIRECTORY: Final = "keys"
PATH_VARIABLE: Final = f"{PREFIX}PROFILE"
_USER_DIRECTORY: Final = Path("~/.config/tallystick")
_PEM: Final = "-----BEGIN CERTIFICATE-----"
_PEM_END: Final = "-----END CERTIFICATE-----"
_PATHS: Final = ("ca", "genesis", "key", "read_key")


class Profile(BaseSettings):
    """A profile's content; see the module for each line's meaning.

    Attributes:
        endpoints: `host:port` of each node's client port.
        ca: PEM file with the authorities to trust.
        insecure: Whether to do without TLS.
        genesis: The ledger's genesis file.
        ledger_id: Its hash in hexadecimal, for those who have no genesis file.
        key: Key file of who signs.
        read_key: Key file of who reads; None for who signs.
        valid_for_s: How long an envelope may be ordered, seconds from its making.
        attempt_timeout_s: Seconds after which another node is asked.
    """

    model_config = SettingsConfigDict(
        env_prefix=PREFIX, env_ignore_empty=True, extra="forbid", frozen=True
    )

    endpoints: Annotated[tuple[str, ...], NoDecode] = Field(min_length=1)
    ca: Path | None = None
    insecure: bool = False
    genesis: Path | None = None
    ledger_id: str | None = Field(default=None, pattern="^[0-9a-f]{64}$")
    key: Path | None = None
    read_key: Path | None = None
    valid_for_s: float = Field(default=limits.DEFAULT_VALID_FOR_S, gt=0, le=3600)
    attempt_timeout_s: float = Field(default=limits.DEFAULT_ATTEMPT_TIMEOUT_S, gt=0, le=3600)

    @field_validator("endpoints", mode="before")
    @classmethod
    def _split_endpoints(cls, value: object) -> object:
        if isinstance(value, str):
            return tuple(part.strip() for part in value.split(",") if part.strip())
        return value

    @field_validator("ledger_id", mode="before")
    @classmethod
    def _as_written(cls, value: object) -> object:
        return digits_of(value).lower() if isinstance(value, str) else value

    @model_validator(mode="after")
    def _be_explicit(self) -> "Profile":
        if (self.ca is None) != self.insecure:
            raise ValueError("name either ca or insecure = true")
        if self.genesis is None and self.ledger_id is None:
            raise ValueError("name genesis or ledger_id")
        return self

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Lets the environment win over the file, whose lines are the constructor's arguments."""
        del settings_cls, dotenv_settings, file_secret_settings
        return (env_settings, init_settings)

    def trusted(self) -> bytes | None:
        """Returns the authorities to trust in PEM, None for no TLS.

        Raises:
            ConfigurationError: The file cannot be read, or holds no certificate in PEM.
        """
        if self.ca is None:
            return None
        try:
            text = tidy_lines(decode_text(_read(self.ca)))
        except SavedTextError:
            text = ""  # DER, the other form that certificates have
        if _PEM not in text:
            raise ConfigurationError(
                f"{self.ca} has no certificate in PEM, which begins with {_PEM}.",
                advice="Take the ca.pem that came with the nodes.",
            )
        if text.count(_PEM) != text.count(_PEM_END):
            raise ConfigurationError(
                f"{self.ca} is cut off: a certificate in it has no {_PEM_END}.",
                advice="Take the ca.pem that came with the nodes.",
            )
        return text.encode()

    def read_genesis(self) -> Genesis | None:
        """Returns the genesis, if the profile names its file."""
        if self.genesis is None:
            return None
        try:
            return Genesis.decode(_read(self.genesis))
        except LedgerError as error:
            raise ConfigurationError(f"{self.genesis} is not a genesis file: {error}.") from error

    def read_ledger_id(self) -> LedgerId:
        """Returns the ledger's id: of the genesis, checked against `ledger_id` if both are named.

        Raises:
            ConfigurationError: The genesis cannot be read, or is that of another ledger.
        """
        genesis = self.read_genesis()
        named = LedgerId(bytes.fromhex(self.ledger_id or ""))
        if genesis is None:
            return named
        if named and named != genesis.ledger_id:
            raise ConfigurationError(
                f"{self.genesis} is not the genesis of ledger {self.ledger_id}.",
                advice="Remove one of the two lines, or take the right file.",
            )
        return genesis.ledger_id

    def read_signer(self, key: Path | None = None) -> Signer | None:
        """Returns the signer of the key file `key`, or of the profile's; None without a key."""
        path = key or self.key
        return None if path is None else load_signer(path, self.read_genesis())

    def load_read_key(self) -> Signer | SigningKey | None:
        """Returns who reads, if that is not who signs; a key reads without a principal, too."""
        if self.read_key is None:
            return None
        held = read_key_file(self.read_key)
        return held.key if held.principal is None else held.signer()


def load_profile(path: Path | str | None = None) -> Profile:
    """Finds and reads a profile.

    Args:
        path: The file, a directory with a `tallystick.toml`, or one that `tallystick cluster up`
            made, whose operator then signs; None to look in the usual places. Without any file
            the environment alone must say everything.

    Raises:
        ConfigurationError: The file is missing or not TOML, or a line is missing or wrong; or a
            variable of the environment is misspelt.
    """
    misspelt = misspelt_variable(os.environ)
    if misspelt:
        raise ConfigurationError(misspelt, advice="Correct or remove the variable.")
    file = find_profile(path)
    text = "" if file is None else read_text(file)
    lines = {} if file is None else _lines(file, text)
    if file is None and not _has_endpoints():
        raise ConfigurationError(
            f"No ledger is named: there is no {FILE_NAME} here or in {_USER_DIRECTORY}, and no "
            f"{CLUSTER_DIRECTORY} here.",
            advice="Run `tallystick cluster up` to start a ledger on this machine, or name a "
            "profile: --profile FILE.",
        )
    try:
        return Profile(**lines)  # type: ignore[arg-type]  # checked by pydantic, line by line
    except ValidationError as error:
        found = complaint(Profile, error.errors(), path=file or "", text=text, variables=os.environ)
        raise ConfigurationError(
            f"The profile is not usable: {found}.",
            advice=f"Correct {file or 'the variables of the environment'}.",
        ) from error


def load_signer(path: Path, genesis: Genesis | None) -> Signer:
    """Reads a key file; a genesis operator's principal follows from the genesis.

    Raises:
        ConfigurationError: The file is unusable, or the key's principal is not known.
    """
    key_file = read_key_file(path)
    fallback: PrincipalId | None = None
    if genesis is not None and key_file.key.public_key in genesis.operators:
        position = list(genesis.operators).index(key_file.key.public_key)
        fallback = operator_principal(genesis.ledger_id, position)
    return key_file.signer(fallback)


def write_profile(
    path: Path,
    *,
    endpoints: tuple[str, ...],
    ca: str | None = "ca.pem",
    genesis: str = "genesis.bin",
    key: str | None = None,
) -> None:
    """Writes a profile; `ca`, `genesis` and `key` are paths as they shall stand in it."""
    lines = [f"endpoints = [{', '.join(_quoted(endpoint) for endpoint in endpoints)}]"]
    lines.append("insecure = true" if ca is None else f"ca = {_quoted(ca)}")
    lines.append(f"genesis = {_quoted(genesis)}")
    if key is not None:
        lines.append(f"key = {_quoted(key)}")
    write_text(path, "\n".join(lines) + "\n")


def find_key(key: Path | str, profile: Path | str | None = None) -> Path:
    """Returns the key file that `key` means: a path, or a name for `keys/NAME.key` by the profile.

    A key file of that name in the working directory takes precedence. A directory or an unrelated
    file of that name does not.
    """
    file = find_profile(profile)
    return Path(key).expanduser() if file is None else key_path(file.parent, key)


def key_path(directory: Path, key: Path | str) -> Path:
    """As `find_key`, for the profile in `directory`."""
    path = Path(key).expanduser()
    if path.parent != Path() or is_key_file(path):
        return path
    named = directory / KEYS_DIRECTORY / f"{path.name}.key"
    return path if path.is_file() and not named.exists() else named


def find_profile(path: Path | str | None = None) -> Path | None:
    """Returns the file that `load_profile` would read, None for the environment alone."""
    named = path or os.environ.get(PATH_VARIABLE)
    if named:
        file = Path(named).expanduser()
        return _inside(file) or file / FILE_NAME if file.is_dir() else file
    directories = [Path(), _USER_DIRECTORY.expanduser()]
    if not _has_endpoints():  # else the variables name a ledger, and not one to mix with this
        directories.append(Path(CLUSTER_DIRECTORY))
    for directory in directories:
        found = _inside(directory)
        if found is not None:
            return found
    return None


def members_path(file: Path | None, ledger: Genesis | LedgerId) -> Path | None:
    """Returns where a profile keeps who the nodes of its ledger are; None without a file."""
    if file is None or not isinstance(ledger, Genesis):
        return None
    return file.parent / file_name(ledger.ledger_id)


def _has_endpoints() -> bool:
    return any(value and name.upper() == f"{PREFIX}ENDPOINTS" for name, value in os.environ.items())


def _inside(directory: Path) -> Path | None:
    files = (directory / FILE_NAME, directory / CLUSTER_FILE)
    return next((file for file in files if file.is_file()), None)


def _lines(file: Path, text: str) -> dict[str, object]:
    """Reads a profile's lines; for a cluster's directory those that it implies."""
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
        raise ConfigurationError(f"The profile {file} is not usable: {error}.") from error
    except (KeyError, TypeError) as error:
        raise ConfigurationError(f"{file} does not describe a cluster: {error}.") from error
    paths = {name: lines[name] for name in _PATHS if isinstance(lines.get(name), str)}
    return lines | {
        name: file.parent / Path(str(said)).expanduser() for name, said in paths.items()
    }


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}.") from error


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
