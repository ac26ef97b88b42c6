"""Encrypts the private keys in the database, so that a copy of it cannot spend or charge.

The secret comes from the environment. Without one, a gateway with SQLite creates the file `secret`
in its directory. During a rotation there are several secrets, and the database's `secret_check`
says which one is in use.
"""

import hmac
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from nacl.exceptions import CryptoError
from nacl.secret import Aead

from tallystick.environment import MACHINE
from tallystick.texts.text_files import read_text, write_text
from tallystick_gateway.errors import ConfigurationError

SECRET_VARIABLE: Final = "TALLYSTICK_GATEWAY_SECRET"  # noqa: S105 - its name
OLD_SECRET_VARIABLE: Final = "TALLYSTICK_GATEWAY_OLD_SECRET"  # noqa: S105 - its name
SECRET_FILE: Final = "secret"  # noqa: S105 - its name
_MIN_CHARACTERS: Final = 32
# The columns that a ciphertext is bound to, so that it cannot be moved to another row.
_BOUND: Final = ("name", "hash", "account", "principal", "mandate", "mandates")


class Cipher:
    """XChaCha20-Poly1305 under one secret. `check` identifies the secret without revealing it."""

    def __init__(self, secret: str) -> None:
        key = secret.encode("utf-8", "surrogateescape")
        self.check = hmac.digest(key, b"tallystick/gateway/check", "sha256")
        self._box = Aead(hmac.digest(key, b"tallystick/gateway/encryption", "sha256"))

    def encrypt(self, data: bytes, row: Mapping[Any, Any]) -> bytes:
        return bytes(self._box.encrypt(data, _context(row)))

    def decrypt(self, row: Mapping[Any, Any]) -> bytes:
        """Returns the content of a row's `sealed` column.

        Raises:
            ConfigurationError: The row was altered, or encrypted with another secret.
        """
        try:
            return self._box.decrypt(bytes(row["sealed"]), _context(row))
        except CryptoError as error:
            raise ConfigurationError(
                f"Cannot decrypt {row['name']!r} in the gateway's database: its row was altered."
            ) from error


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


def ciphers(directory: Path) -> list[Cipher]:
    """Returns a cipher for each secret that is available, the preferred one first."""
    secrets = [from_environment(SECRET_VARIABLE), from_environment(OLD_SECRET_VARIABLE)]
    with suppress(ConfigurationError):
        secrets.append(read_text(directory / SECRET_FILE).strip())
    return [Cipher(each) for each in secrets if each]


def create_secret_file(directory: Path) -> Cipher:
    secret = MACHINE.random_bytes(32).hex()
    write_text(directory / SECRET_FILE, secret + "\n", mode=0o600)
    return Cipher(secret)


def _context(row: Mapping[Any, Any]) -> bytes:
    values = (row.get(name, "") for name in _BOUND)
    return repr([x if isinstance(x, str) else [*map(list, x)] for x in values]).encode()
