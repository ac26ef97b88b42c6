"""Keys whose files do not contain the plain seed: it is encrypted, or in ssh-agent.

Reading such a file asks for nothing, so that keys can be listed. Each key carries the `fields` that
replace `seed`, so that rewriting its file keeps the protection.
"""

import os
import sys
import threading
import unicodedata
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from getpass import getpass
from typing import Any, Final, NoReturn

from nacl.exceptions import CryptoError
from nacl.pwhash import argon2id
from nacl.secret import Aead

from tallystick.environment import MACHINE
from tallystick.errors import ConfigurationError
from tallystick.keys import ssh_agent
from tallystick.texts.escaping import for_terminal
from tallystick_ledger.ids import Signature
from tallystick_ledger.signing.keys import ExternalKey, SigningKey

VARIABLE: Final = "TALLYSTICK_KEY_PASSPHRASE"
NEW_VARIABLE: Final = "TALLYSTICK_NEW_KEY_PASSPHRASE"
SALT_BYTES: Final = 16
ENCRYPTED_SEED_BYTES: Final = 72  # nonce, ciphertext and tag
# Key files come from other people too, so their cost is bounded.
MAX_PASSES: Final = 10
MAX_MEMORY_MIB: Final = 1024
_TRIES: Final = 3


@dataclass(frozen=True, slots=True)
class Derivation:
    """The parameters of Argon2id. The defaults are the passes and memory of RFC 9106's second
    recommendation.
    """

    salt: bytes
    passes: int = 3
    memory_mib: int = 64

    def cipher(self, passphrase: str) -> Aead:
        text = unicodedata.normalize("NFC", passphrase).encode("utf-8", "surrogateescape")
        try:
            return Aead(argon2id.kdf(32, text, self.salt, self.passes, self.memory_mib << 20))
        except CryptoError as error:
            raise ConfigurationError(
                f"A key's passphrase needs {self.memory_mib} MiB of free memory."
            ) from error


# So that a process asks once for each key, however often it reads the file.
_UNLOCKED: Final[dict[tuple[bytes, Derivation, bytes], tuple[Aead, SigningKey]]] = {}
_UNLOCKING: Final = threading.Lock()


class AgentKey(ExternalKey):
    """A key in ssh-agent."""

    def __init__(self, public_key: bytes) -> None:
        super().__init__(public_key, partial(ssh_agent.sign, public_key))
        self.fields: dict[str, object] = {"signer": "ssh-agent"}

    def __reduce__(self) -> tuple[Any, ...]:
        return AgentKey, (self.public_key,)

    @property
    def seed(self) -> NoReturn:
        raise ConfigurationError(
            f"The key {self.public_key.hex()} is in ssh-agent, but this use needs its seed.",
            advice="Use a key from `tallystick key new` without --ssh-agent.",
        )


class EncryptedKey(ExternalKey):
    """A key with a passphrase, which it asks for at its first use."""

    def __init__(self, public_key: bytes, derivation: Derivation, data: bytes, where: str) -> None:
        super().__init__(public_key, self.sign)
        self._id, self._where = (public_key, derivation, data), where
        self.fields: dict[str, object] = {
            "encrypted_seed": data.hex(),
            "salt": derivation.salt.hex(),
            "argon2id_passes": derivation.passes,
            "argon2id_memory_mib": derivation.memory_mib,
        }

    @classmethod
    def of(cls, key: SigningKey, passphrase: str) -> "EncryptedKey":
        derivation = Derivation(MACHINE.random_bytes(SALT_BYTES))
        return _encrypt(key, derivation, derivation.cipher(passphrase))

    def protect(self, other: SigningKey) -> "EncryptedKey":
        """Encrypts another key with this key's passphrase."""
        self.unlock()
        return _encrypt(other, self._id[1], _UNLOCKED[self._id][0])

    def __reduce__(self) -> tuple[Any, ...]:
        return EncryptedKey, (*self._id, self._where)

    @property
    def is_locked(self) -> bool:
        return self._id not in _UNLOCKED

    @property
    def seed(self) -> bytes:
        return self.unlock().seed

    def unlock(self) -> SigningKey:
        """Returns the plain key. The passphrase comes from the environment, or else the terminal.

        Raises:
            ConfigurationError: The passphrase is missing or wrong.
        """
        if self._id not in _UNLOCKED:
            with _UNLOCKING:
                self._try(given := os.environ.get(VARIABLE, ""))
                for _ in range(_TRIES):
                    if not (self.is_locked and (typed := _ask(f"Passphrase for {self._where}"))):
                        break
                    self._try(given := typed)
            if self.is_locked:
                problem = "Wrong passphrase for" if given else "No passphrase for"
                raise ConfigurationError(
                    f"{problem} {self._where}.",
                    advice=f"Enter it on a terminal, or set {VARIABLE}.",
                )
        return _UNLOCKED[self._id][1]

    def _try(self, passphrase: str) -> None:
        public_key, derivation, data = self._id
        if passphrase and self.is_locked:
            with suppress(CryptoError):
                cipher = derivation.cipher(passphrase)
                if (key := SigningKey(cipher.decrypt(data))).public_key != public_key:
                    raise ConfigurationError(
                        f"In {self._where}, public_key does not match encrypted_seed.",
                        advice="The file is corrupt. Restore it from a backup.",
                    )
                _UNLOCKED[self._id] = cipher, key

    def sign(self, message: bytes) -> Signature:
        return self.unlock().sign(message)


def _encrypt(key: SigningKey, derivation: Derivation, cipher: Aead) -> EncryptedKey:
    data = bytes(cipher.encrypt(key.seed))
    _UNLOCKED[key.public_key, derivation, data] = cipher, SigningKey(key.seed)
    return EncryptedKey(key.public_key, derivation, data, "the key")


def new_passphrase() -> str:
    """Returns a passphrase from the environment, or one that was typed twice."""
    if passphrase := os.environ.get(NEW_VARIABLE):
        return passphrase
    if not (passphrase := _ask("New passphrase")):
        raise ConfigurationError(
            "No new passphrase was given.", advice=f"Enter it on a terminal, or set {NEW_VARIABLE}."
        )
    if passphrase != _ask("Repeat it"):
        raise ConfigurationError("The passphrases differ.", advice="Nothing was changed.")
    return passphrase


def _ask(prompt: str) -> str:
    with suppress(EOFError):
        if sys.stdin is not None and sys.stdin.isatty():
            return getpass(f"{for_terminal(prompt)}: ")
    return ""
