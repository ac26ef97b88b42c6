"""Reads and writes key files.

A key file is TOML with mode 0600:

    # Tallystick signing key. Whoever reads this file can sign with it.
    format = "tallystick-key/1"
    name = "alice"
    public_key = "64 hexadecimal digits"
    principal = "32 hexadecimal digits"
    seed = "64 hexadecimal digits"

`seed` is the secret. `public_key` is checked against it to detect corruption. `principal` is the
key's owner. It is absent until the key is registered, and for genesis operators, whose principals
are derived from the genesis. A file of just 64 hex digits is a bare seed, which `cluster up` writes
for the operator.

Instead of `seed`, a file can have `encrypted_seed` with its Argon2id parameters, or
`signer = "ssh-agent"`: see `protected.py`. A file never names a command or a socket.

Files that other users can access are rejected. Group access is allowed if the process is in the
file's group, because container runtimes mount secrets that way (Kubernetes `fsGroup`).
"""

import os
import re
import stat
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from tallystick.environment import MACHINE
from tallystick.errors import ConfigurationError
from tallystick.keys import protected
from tallystick.keys.protected import AgentKey, Derivation, EncryptedKey
from tallystick.texts.text_files import write_text
from tallystick_ledger import limits
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.config.toml_json_parsing import did_you_mean, parse_toml, toml_error
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import PrincipalId, PublicKey
from tallystick_ledger.signing.keys import SigningKey

FORMAT: Final = "tallystick-key/1"
_BARE_SEED: Final = re.compile("[0-9a-fA-F]{64}")
_KEY_FIELD: Final = re.compile(r"tallystick-key/|^\s*public_key\s*=", re.MULTILINE)
_FIELDS: Final = ("format", "name", "public_key", "principal")
# The fields of each way to hold the secret. The first one selects it.
_SECRET_FIELDS: Final = (
    ("seed",),
    ("encrypted_seed", "salt", "argon2id_passes", "argon2id_memory_mib"),
    ("signer",),
)
_MODE: Final = 0o600
# A key file is about 500 bytes, so a much longer file is not one.
_MAX_BYTES: Final = 4096


@dataclass(frozen=True, slots=True)
class Signer:
    """A signing key together with the principal that it signs for.

    Attributes:
        key: The Ed25519 key.
        principal: The 16-byte ID of the key's owner.
        name: A display name.
    """

    key: SigningKey
    principal: PrincipalId
    name: str = ""

    @property
    def public_key(self) -> PublicKey:
        return self.key.public_key


@dataclass(frozen=True, slots=True)
class KeyFile:
    """The contents of a key file.

    Attributes:
        key: The Ed25519 key.
        principal: The key's owner, or None if unknown.
        name: A display name.
    """

    key: SigningKey = field(repr=False)
    principal: PrincipalId | None = None
    name: str = ""

    def encode(self) -> str:
        """Returns the key file's text, including the seed unless the key is protected."""
        import tomlkit  # noqa: PLC0415 - slow to import, and most programs only read keys

        fields: dict[str, object] = {
            "format": FORMAT,
            "name": _plain(self.name),
            "public_key": self.key.public_key.hex(),
            **({} if self.principal is None else {"principal": self.principal.hex()}),
        }
        if isinstance(self.key, AgentKey | EncryptedKey):
            return "# Tallystick signing key.\n" + tomlkit.dumps(fields | self.key.fields)
        warning = "# Tallystick signing key. Whoever reads this file can sign with it.\n"
        return warning + tomlkit.dumps(fields | {"seed": self.key.seed.hex()})

    @classmethod
    def decode(cls, text: str, where: str = "the key file") -> "KeyFile":
        """Parses the text of a key file.

        Raises:
            ConfigurationError: The text is not a key file, or its public key does not match its
                seed.
        """
        if _BARE_SEED.fullmatch(text.strip()):
            return cls(SigningKey(bytes.fromhex(text.strip())))
        if not text.strip():
            raise ConfigurationError(f"{where} is empty.", advice="Restore it from a backup.")
        try:
            fields = parse_toml(text)
        except SavedTextError as error:
            raise ConfigurationError(f"{where} is not a key file: {error}.") from error
        if fields.get("format") != FORMAT:
            raise ConfigurationError(f"{where} is not a Tallystick key file (format {FORMAT}).")
        known = _FIELDS + next((x for x in _SECRET_FIELDS if x[0] in fields), _SECRET_FIELDS[0])
        for name in fields:
            if name not in known:
                reason = f"is unknown{did_you_mean(name, known)}"
                raise ConfigurationError(f"{where}: {toml_error(text, [name], reason)}.")
        key = _read_key(fields, where)
        principal = None
        if "principal" in fields:
            principal = PrincipalId(_read_hex_field(fields, "principal", limits.ID_BYTES, where))
        name = fields.get("name", "")
        return cls(key, principal, name if isinstance(name, str) else "")

    def signer(self, fallback: PrincipalId | None = None) -> Signer:
        """Returns a `Signer` for this key, and asks for its passphrase if it has one.

        Args:
            fallback: The principal to use if the file has none.

        Raises:
            ConfigurationError: Neither the file nor `fallback` gives a principal, or the
                passphrase is missing or wrong.
        """
        principal = self.principal or fallback
        if principal is None:
            raise ConfigurationError(
                f"The key file for {self.key.public_key.hex()} has no principal.",
                advice="An operator's key gets its principal from the genesis: use "
                "Client.from_profile(key=FILE).signer. For another registered key, add the line "
                'principal = "ID" to its file. To register a new key, run: tallystick principal '
                "new NAME --key-file FILE",
            )
        if isinstance(self.key, EncryptedKey):
            self.key.unlock()
        return Signer(self.key, principal, self.name)


def new_key_file(seed: bytes, name: str = "", principal: PrincipalId | None = None) -> KeyFile:
    """Creates a `KeyFile` in memory from a seed of 32 random bytes."""
    return KeyFile(SigningKey(seed), principal, name)


def existing_or_new(
    path: Path | str, name: str, random_bytes: Callable[[int], bytes] = MACHINE.random_bytes
) -> KeyFile:
    """Reads the key file at `path`, creating it with a new key if it is missing.

    Raises:
        ConfigurationError: The file is not a valid key file, or cannot be written.
    """
    path = Path(path)
    if path.exists():
        return read_key_file(path)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    made = new_key_file(random_bytes(limits.SEED_BYTES), name)
    try:
        write_key_file(path, made)
    except ConfigurationError:
        if path.exists():  # another process just created it, so use that key
            return read_key_file(path)
        raise
    return made


def write_key_file(path: Path | str, key_file: KeyFile, *, replace: bool = False) -> None:
    """Atomically writes a key file that only its owner can read.

    Raises:
        ConfigurationError: The file already exists and `replace` is false, or it cannot be written.
    """
    path = Path(path)
    try:
        write_text(path, key_file.encode(), mode=_MODE, replace=replace)
    except FileExistsError as error:
        raise ConfigurationError(
            f"{path} already exists.", advice="Choose another name; keys are never overwritten."
        ) from error
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be written: {error.strerror}.") from error


def read_key_file(path: Path | str) -> KeyFile:
    """Reads a key file after checking its permissions.

    Raises:
        ConfigurationError: The file is missing, accessible to other users, or not a key file.
    """
    path = Path(path)
    try:
        with path.open("rb") as file:
            _check_permissions(path, os.fstat(file.fileno()))
            text = decode_text(file.read(_MAX_BYTES))
    except SavedTextError as error:
        raise ConfigurationError(f"{path} is not a key file: {error}.") from error
    except OSError as error:
        is_offline = isinstance(error, FileNotFoundError) and not path.parent.exists()
        advice = f"Correct the path, or bring {path.parent} back if you keep it offline."
        raise ConfigurationError(
            f"{path} cannot be read: {error.strerror}.", advice=advice if is_offline else ""
        ) from error
    return KeyFile.decode(text, str(path))


def is_key_file(path: Path) -> bool:
    """Whether `path` appears to be a key file, even an invalid or unreadable one."""
    try:
        if not path.is_file():
            return path.exists() and not path.is_dir()  # a pipe can be read only once
        with path.open("rb") as file:
            text = decode_text(file.read(_MAX_BYTES))
    except SavedTextError:
        return False
    except OSError:
        return True  # `read_key_file` reports why it is unreadable
    return bool(_BARE_SEED.fullmatch(text.strip()) or _KEY_FIELD.search(text))


def _check_permissions(path: Path, status: os.stat_result) -> None:
    if not hasattr(os, "getegid"):  # Windows has access control lists, and reports mode 0666
        return
    mode = stat.S_IMODE(status.st_mode)
    if mode & stat.S_IRWXO:
        who = "other users"
    elif mode & stat.S_IRWXG and status.st_gid not in {os.getegid(), *os.getgroups()}:
        who = f"group {status.st_gid}, which this process does not belong to"
    else:
        return
    raise ConfigurationError(
        f"{path} (mode {mode:04o}) is accessible to {who}.",
        advice=f"In Kubernetes, set fsGroup and defaultMode: 0440. Elsewhere run: chmod 600 {path}",
    )


def _read_key(fields: dict[str, object], where: str) -> SigningKey:
    read = partial(_read_hex_field, fields, where=where)
    if "signer" in fields:
        if fields["signer"] != "ssh-agent":
            raise ConfigurationError(f'In {where}, signer must be "ssh-agent".')
        return AgentKey(read("public_key", limits.KEY_BYTES))
    if "encrypted_seed" in fields:
        derivation = Derivation(
            read("salt", protected.SALT_BYTES),
            _read_cost(fields, "argon2id_passes", protected.MAX_PASSES, where),
            _read_cost(fields, "argon2id_memory_mib", protected.MAX_MEMORY_MIB, where),
        )
        data = read("encrypted_seed", protected.ENCRYPTED_SEED_BYTES)
        return EncryptedKey(read("public_key", limits.KEY_BYTES), derivation, data, where)
    key = SigningKey(read("seed", limits.SEED_BYTES))
    if read("public_key", limits.KEY_BYTES) != key.public_key:
        raise ConfigurationError(
            f"In {where}, public_key does not match seed.",
            advice="The file is corrupt. Restore it from a backup.",
        )
    return key


def _read_cost(fields: dict[str, object], name: str, most: int, where: str) -> int:
    if type(value := fields.get(name)) is not int or not 1 <= value <= most:
        raise ConfigurationError(f"In {where}, {name} must be a number from 1 to {most}.")
    return value


def _read_hex_field(fields: dict[str, object], name: str, length: int, where: str) -> bytes:
    value = fields.get(name)
    try:
        raw = bytes.fromhex(value) if isinstance(value, str) else b""
    except ValueError:
        raw = b""
    if len(raw) != length:
        raise ConfigurationError(f"In {where}, {name} must be {2 * length} hexadecimal digits.")
    return raw


def _plain(name: str) -> str:
    return "".join(
        character for character in name if character.isprintable() and character not in '"\\'
    )
