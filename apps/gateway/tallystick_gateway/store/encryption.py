"""Encrypts the private keys in the database, so that a copy of it cannot spend or charge, and
binds rows to the same secret, so that write access to it cannot create or alter them.

The secret comes from the environment. Without one, a gateway with SQLite creates the file `secret`
in its directory. During a rotation there are several secrets, and the database's `secret_check`
says which one is in use.
"""

import hmac
import json
import os
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from nacl.exceptions import CryptoError
from nacl.secret import Aead
from sqlalchemy import Column, DefaultClause, Integer, Table

from tallystick.environment import MACHINE
from tallystick.texts.text_files import read_text, write_text
from tallystick_gateway.problems.errors import ConfigurationError

SECRET_VARIABLE: Final = "TALLYSTICK_GATEWAY_SECRET"  # noqa: S105 - its name
OLD_SECRET_VARIABLE: Final = "TALLYSTICK_GATEWAY_OLD_SECRET"  # noqa: S105 - its name
SECRET_FILE: Final = "secret"  # noqa: S105 - its name
_MIN_CHARACTERS: Final = 32
# The columns that a ciphertext is bound to, so that it cannot be moved to another row.
_BOUND: Final = ("name", "hash", "account", "principal", "mandate", "mandates")
_CANONICAL: Final = json.JSONEncoder(sort_keys=True, default=lambda x: [bytes.hex(x)]).encode


class Cipher:
    """XChaCha20-Poly1305 and HMAC-SHA-256 under one secret.

    Attributes:
        check: Identifies the secret without revealing it.
        unbound_check: The same in a database from before rows were bound.
        salt_key: The key of the customers' salts for a model server's prompt cache.
    """

    def __init__(self, secret: str) -> None:
        key = secret.encode("utf-8", "surrogateescape")
        self.check = hmac.digest(key, b"tallystick/gateway/check/bound", "sha256")
        self.unbound_check = hmac.digest(key, b"tallystick/gateway/check", "sha256")
        self.salt_key = hmac.digest(key, b"tallystick/gateway/cache-salt", "sha256")
        self._mac_key = hmac.digest(key, b"tallystick/gateway/binding", "sha256")
        self._box = Aead(hmac.digest(key, b"tallystick/gateway/encryption", "sha256"))

    def encrypt(self, data: bytes, row: Mapping[Any, Any]) -> bytes:
        return bytes(self._box.encrypt(data, _context(row)))

    def decrypt(self, row: Mapping[Any, Any]) -> bytes | None:
        """Returns the content of a row's `sealed` column, or None if the row was altered."""
        try:
            return self._box.decrypt(bytes(row["sealed"]), _context(row))
        except CryptoError:
            return None

    def mac(self, table: Table, row: Mapping[Any, Any]) -> bytes:
        """Returns a row's MAC. It omits default values, so that a migration can add columns."""
        values = {x.name: row[x.name] for x in table.columns if x.name != "mac"}
        for name, default in defaults_of(table).items():
            if values[name] == default:
                del values[name]
        return hmac.digest(self._mac_key, _CANONICAL([table.name, values]).encode(), "sha256")

    def sign(self, table: Table, row: Mapping[Any, Any]) -> dict[str, object]:
        """Returns a row as it is stored: with the table's columns, their defaults, and its MAC."""
        given = {**defaults_of(table), **row, "mac": None}
        stored = {x.name: _as_stored(x, given[x.name]) for x in table.columns}
        return stored | {"mac": self.mac(table, stored)}

    def is_genuine(self, table: Table, row: Mapping[Any, Any]) -> bool:
        try:
            return hmac.compare_digest(row["mac"], self.mac(table, row))
        except (TypeError, RecursionError):  # a forged row can hold any type
            return False


@lru_cache
def defaults_of(table: Table) -> dict[str, object]:
    """Returns the default values of a table's text and integer columns."""
    given = ((x, x.server_default) for x in table.columns)
    return {x.name: x.type.python_type(d.arg) for x, d in given if isinstance(d, DefaultClause)}


def from_environment(variable: str) -> str:
    """Returns a secret from the environment, or "" if the variable is unset.

    Raises:
        ConfigurationError: It is too short.
    """
    secret = os.environ.get(variable, "").strip()
    if secret and len(secret) < _MIN_CHARACTERS:
        raise ConfigurationError(
            f"{variable} is too short. Expected at least {_MIN_CHARACTERS} random characters.",
            advice="Create it with `openssl rand -hex 32`.",
        )
    return secret


def ciphers(directory: Path, *, only_file: bool = False) -> list[Cipher]:
    """Returns a cipher for each secret that is available, the preferred one first."""
    secrets = [] if only_file else [*map(from_environment, (SECRET_VARIABLE, OLD_SECRET_VARIABLE))]
    with suppress(ConfigurationError):
        secrets.append(read_text(directory / SECRET_FILE).strip())
    return [Cipher(each) for each in secrets if each]


def has_secret(directory: Path, check: bytes | None) -> bool:
    """Whether the secret that a `secret_check` identifies is available."""
    return any(each.check == check for each in ciphers(directory))


def create_secret_file(directory: Path) -> Cipher:
    secret = MACHINE.random_bytes(32).hex()
    write_text(directory / SECRET_FILE, secret + "\n", mode=0o600)
    return Cipher(secret)


def _as_stored(column: Column[Any], value: object) -> object:
    if isinstance(column.type, Integer) and isinstance(value, float | bool):
        return int(value)
    return value


def _context(row: Mapping[Any, Any]) -> bytes:
    values = (row.get(name, "") for name in _BOUND)
    return repr([x if isinstance(x, str) else [*map(list, x)] for x in values]).encode()
