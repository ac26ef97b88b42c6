"""API keys: who may call, and whose money pays for it.

An API key is 32 random bytes behind a prefix. Only its SHA-256 is stored; with that much
entropy it needs no salt. Each entry also says what authorizes its holds: a SPEND key of the
customer in a separate file, or a mandate, for which the gateway's own key is enough.

    {"keys": [{"name": "acme", "hash": "…", "account": "…", "principal": "…",
               "spend_key": "acme.key", "mandate": "", "made_at": 1790000000, "revoked_at": 0}]}

Commands edit the file while a gateway runs, which checks it for changes twice a second.
"""

import hashlib
import json
import logging
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from tallystick import (
    AccountId,
    KeyFile,
    MandateId,
    PrincipalId,
    Signer,
    read_key_file,
    write_key_file,
)
from tallystick.environment import MACHINE
from tallystick.texts.address_book import require_name
from tallystick.texts.text_files import locked, read_json, write_text
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.errors import ConfigurationError

_LOG: Final = logging.getLogger("tallystick.gateway")
PREFIX: Final = "sk-tally-"
_FILE: Final = "api-keys.json"
_DIRECTORY: Final = "spend-keys"
_SECRET_BYTES: Final = 32
_PRIVATE: Final = 0o600


@dataclass(frozen=True, slots=True)
class ApiKey:
    """An API key as it is stored.

    Attributes:
        name: Its name; unique.
        hash: SHA-256 of the whole key, in hexadecimal.
        account: Id of the account that pays, in hexadecimal.
        principal: Id of its owner.
        spend_key: File of the SPEND key that signs holds; empty under a mandate.
        mandate: Id of the mandate; empty with a SPEND key.
        made_at: Seconds since 1970.
        revoked_at: Likewise; 0 while it is valid.
        discount: Its discount on the prices of routes, in basis points.
    """

    name: str
    hash: str
    account: str
    principal: str
    spend_key: str = ""
    mandate: str = ""
    made_at: int = 0
    revoked_at: int = 0
    discount: int = 0


class ApiKeys:
    def __init__(self, directory: Path) -> None:
        """Loads the keys in a gateway's directory.

        Raises:
            ConfigurationError: The file is damaged.
        """
        self._directory = directory
        self._path = directory / _FILE
        self._payers: dict[str, tuple[str, Payer]] = {}
        self._stamp: tuple[int, int] | None = None
        self._checked_at = 0.0
        self._reload()

    def make(self, name: str, payer: Payer) -> str:
        """Creates an API key that spends a customer's money, and returns its secret.

        Args:
            name: Its name.
            payer: The account, with a SPEND key or a mandate. Give each API key a SPEND key of its
                own, with a daily limit: a thief of the gateway's disk can spend no more than that.

        Raises:
            InvalidArgument: The name is invalid.
            ConfigurationError: It is taken, or the files cannot be written.
        """
        self.require_free(name)
        secret = _new_secret()
        file = "" if payer.signer is None else f"{name}.key"
        made = ApiKey(
            name,
            _hash(secret),
            payer.account.hex(),
            payer.principal.hex(),
            file,
            "" if payer.mandate is None else payer.mandate.hex(),
            int(time.time()),
        )

        def add(keys: list[ApiKey]) -> list[ApiKey]:
            self.require_free(name)
            if payer.signer is not None:
                held = KeyFile(payer.signer.key, payer.principal, name)
                (self._directory / _DIRECTORY).mkdir(mode=0o700, exist_ok=True)
                was_revoked = any(each.name == name for each in keys)
                write_key_file(self._directory / _DIRECTORY / file, held, replace=was_revoked)
            return [*(each for each in keys if each.name != name), made]

        self._change(add)
        return secret

    def require_free(self, name: str) -> None:
        """Checks a name for a new API key.

        Raises:
            InvalidArgument: It is invalid.
            ConfigurationError: A valid key has it. The name of a revoked key can be used again.
        """
        require_name(name)
        if any(each.name == name and not each.revoked_at for each in self.all()):
            raise ConfigurationError(
                f"API key {name} already exists.",
                advice=f"To replace its secret, run `tallystick gateway rotate {name}`.",
            )

    def rotate(self, name: str) -> str:
        """Replaces a key's secret, and returns the new one. Its limit and discount stay.

        Raises:
            ConfigurationError: There is no such key, or it is revoked.
        """
        secret = _new_secret()

        def with_new_secret(key: ApiKey) -> ApiKey:
            if key.revoked_at:
                raise ConfigurationError(
                    f"The API key {name} is revoked.",
                    advice="Create it again with `tallystick gateway new-key`.",
                )
            return replace(key, hash=_hash(secret))

        self._alter(name, with_new_secret)
        return secret

    def revoke(self, name: str) -> ApiKey:
        """Revokes an API key. Its running calls finish.

        Raises:
            ConfigurationError: There is no such key.
        """
        now = int(time.time())
        return self._alter(name, lambda key: replace(key, revoked_at=key.revoked_at or now))

    def set_discount(self, name: str, discount: int) -> None:
        """Sets an API key's discount in basis points (below 10,000), from its next call on.

        Raises:
            ConfigurationError: There is no such key.
        """
        self._alter(name, lambda key: replace(key, discount=discount))

    def get(self, name: str) -> ApiKey:
        """Returns a key by its name.

        Raises:
            ConfigurationError: There is no such key.
        """
        for each in self.all():
            if each.name == name:
                return each
        raise ConfigurationError(f"API key {name} not found.")

    def all(self) -> list[ApiKey]:
        """Returns all keys, in the order in which they were made."""
        if not self._path.exists():
            return []
        try:
            return [ApiKey(**each) for each in read_json(self._path)["keys"]]
        except (KeyError, TypeError) as error:
            raise ConfigurationError(f"{self._path} is not a valid API key file.") from error

    def signer(self, key: ApiKey) -> Signer | None:
        """Returns the SPEND key behind an API key; None under a mandate."""
        if not key.spend_key:
            return None
        return read_key_file(self._directory / _DIRECTORY / key.spend_key).signer()

    def payer(self, secret: str) -> tuple[str, Payer] | None:
        """Returns the name of an API key and who pays; None if it is not valid."""
        return self.payer_by_hash(_hash(secret))

    def payer_by_hash(self, hashed: str) -> tuple[str, Payer] | None:
        """Like `payer`, given the SHA-256 of the API key in hexadecimal."""
        now = time.monotonic()
        if now >= self._checked_at + limits.RELOAD_EVERY_S:
            self._checked_at = now
            try:
                self._reload()
            except ConfigurationError as error:
                _LOG.error("Cannot reload the API keys, so the old ones still apply: %s", error)
        return self._payers.get(hashed)

    def _reload(self) -> None:
        """Reads the file if it has changed."""
        try:
            found = self._path.stat()
        except FileNotFoundError:
            self._payers, self._stamp = {}, None
            return
        stamp = found.st_mtime_ns, found.st_ino
        if stamp == self._stamp:
            return
        valid = [each for each in self.all() if not each.revoked_at]
        payers = {}
        for each in valid:
            try:
                payers[each.hash] = each.name, self._payer(each)
            except (ConfigurationError, ValueError) as error:  # the others still count
                _LOG.error("The API key %s cannot pay: %s", each.name, error)
        self._payers = payers
        if len(payers) == len(valid):  # else a file may still come
            self._stamp = stamp

    def _payer(self, key: ApiKey) -> Payer:
        return Payer(
            AccountId(bytes.fromhex(key.account)),
            PrincipalId(bytes.fromhex(key.principal)),
            self.signer(key),
            MandateId(bytes.fromhex(key.mandate)) if key.mandate else None,
            key.discount,
        )

    def _alter(self, name: str, alter: Callable[[ApiKey], ApiKey]) -> ApiKey:
        """Changes one key, and returns it as it is then."""
        self.get(name)
        self._change(lambda keys: [alter(each) if each.name == name else each for each in keys])
        return self.get(name)

    def _change(self, change: Callable[[list[ApiKey]], list[ApiKey]]) -> None:
        with locked(self._path):
            keys = change(self.all())
            text = json.dumps({"keys": [asdict(each) for each in keys]}, indent=2)
            write_text(self._path, text + "\n", mode=_PRIVATE)


def _new_secret() -> str:
    return PREFIX + MACHINE.random_bytes(_SECRET_BYTES).hex()


def _hash(secret: str) -> str:
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()
