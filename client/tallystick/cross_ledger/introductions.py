"""Introductions: signed files that identify a remote payee or a relayer.

A payee's introduction gives its ledger, account and unit to payers on other ledgers. A relayer's
gives its account, offer-signing key and URL to payers on its own ledger.

The signature proves that the content is unchanged, but not who owns the key. Confirm the
fingerprint with the owner, as you would a bank account number.
"""

import base64
import hashlib
import re
from dataclasses import dataclass, field
from typing import Any, Final, Self
from urllib.parse import urlsplit

from tallystick import limits
from tallystick.cross_ledger import signed_json
from tallystick.errors import InvalidArgument
from tallystick.texts.address_book import require_name
from tallystick_ledger.errors import FieldError, LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.ids import AccountId, LedgerId, PublicKey, UnitId, require_uint
from tallystick_ledger.limits import ID_BYTES, KEY_BYTES, MAX_UNIT_EXPONENT
from tallystick_ledger.proofs.signed_notes import to_base64
from tallystick_ledger.records.unit import encode_symbol
from tallystick_ledger.signing.keys import SigningKey, is_acceptable_key

FORMAT: Final = "tallystick/introduction/v1"
_TEXTS: Final = ("name", "ledger_name", "symbol", "url", "members", "genesis")
_NAMES: Final = (*_TEXTS, "account", "unit", "exponent", "key")
_URL: Final = re.compile(r"https?://[A-Za-z0-9.:\[\]_-]{1,260}(/[A-Za-z0-9._~/-]{0,200})?")
_FINGERPRINT_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class Introduction:
    """A signed description of a payee's or relayer's account and its ledger.

    Create one with `parse` or `make_introduction`, which verify the signature.

    Attributes:
        history: The genesis and membership history of the account's ledger.
        account: The account's ID.
        unit: The ID of the account's unit.
        symbol: The unit's symbol on that ledger.
        exponent: The unit's number of decimal places.
        name: The owner's suggested name for the account.
        ledger_name: The owner's suggested name for the ledger.
        key: The key that signed the introduction. A relayer also signs its offers with it.
        url: The relayer's URL, without a trailing slash. Empty for a payee.
        text: The contents of the introduction file.
    """

    history: History = field(repr=False)
    account: AccountId
    unit: UnitId
    symbol: str
    exponent: int
    name: str
    ledger_name: str
    key: PublicKey
    url: str
    text: str = field(repr=False, compare=False)

    @property
    def genesis(self) -> Genesis:
        return self.history.genesis

    @property
    def ledger_id(self) -> LedgerId:
        return self.genesis.ledger_id

    @property
    def fingerprint(self) -> str:
        """A short hash of the key, ledger, account and unit, which users compare with the account's
        owner to verify the introduction.
        """
        named = (self.key, self.ledger_id, self.account, self.unit, bytes([self.exponent]))
        digest = hashlib.sha256(b"".join((FORMAT.encode(), *named, self.symbol.encode()))).digest()
        return digest[:_FINGERPRINT_BYTES].hex("-", 2)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses an introduction and verifies its signature.

        Raises:
            InvalidArgument: The text is malformed, or was modified after signing.
        """
        try:
            if len(text) > limits.MAX_INTRODUCTION_BYTES:
                raise FieldError(
                    f"the introduction is longer than {limits.MAX_INTRODUCTION_BYTES:,} characters"
                )
            text = text.removeprefix("\ufeff")  # `Path.read_text` keeps the byte-order mark
            content = signed_json.parse_text(FORMAT, text, _NAMES)
            key = PublicKey(signed_json.decode_hex("key", content["key"], KEY_BYTES))
            signed_json.require_signature(content, key)
            if not is_acceptable_key(key):
                raise FieldError("the signing key is weak, so anyone can forge its signature")
            for name in _TEXTS:
                if not isinstance(content[name], str):
                    raise FieldError(f"{name} must be a string")
            encode_symbol(content["symbol"])
            require_uint("exponent", content["exponent"], MAX_UNIT_EXPONENT)
            return cls(
                _parse_history(content),
                AccountId(signed_json.decode_hex("account", content["account"], ID_BYTES)),
                UnitId(signed_json.decode_hex("unit", content["unit"], ID_BYTES)),
                content["symbol"],
                content["exponent"],
                require_name(content["name"]),
                require_name(content["ledger_name"]),
                key,
                content["url"] and require_url(content["url"]),
                text,
            )
        except LedgerError as error:
            raise InvalidArgument(
                f"Invalid introduction: {error}.", advice="Ask the account's owner for a valid one."
            ) from error


def make_introduction(
    key: SigningKey,
    ledger: Genesis | MembersFile,
    account: AccountId,
    unit: UnitId,
    symbol: str,
    exponent: int,
    *,
    name: str,
    ledger_name: str = "",
    url: str = "",
) -> Introduction:
    """Creates and signs an introduction offline. Its `text` is the file's contents.

    Args:
        key: A key of the account's owner. For a relayer, the key that signs its offers.
        ledger: The genesis of the account's ledger, or its members file if membership has changed.
        account: The account's ID.
        unit: The ID of the account's unit.
        symbol: The unit's symbol.
        exponent: The unit's number of decimal places.
        name: A suggested name for the account.
        ledger_name: A suggested name for the ledger. Defaults to the last part of its origin.
        url: The relayer's URL. Leave it empty for a payee.

    Raises:
        InvalidArgument: A name, the unit or the URL is invalid.
    """
    members = ledger if isinstance(ledger, MembersFile) else MembersFile(ledger)
    last_part = re.findall("[a-z0-9][^/]*", f"ledger/{members.genesis.origin}")[-1]
    content = {
        "name": name,
        "ledger_name": ledger_name or last_part,
        "account": account.hex(),
        "unit": unit.hex(),
        "symbol": symbol,
        "exponent": exponent,
        "url": url,
        "key": key.public_key.hex(),
        "genesis": to_base64(members.genesis.encode()),
        # Omit the nodes' addresses, which outsiders do not need.
        "members": MembersFile(members.genesis, members.steps).encode() if members.steps else "",
    }
    return Introduction.parse(signed_json.sign_text(FORMAT, content, key))


def require_url(url: str) -> str:
    """Validates a relayer's URL and returns it without a trailing slash.

    Raises:
        InvalidArgument: The URL is not HTTP(S), or has more than a host, a port and a simple path.
    """
    try:
        if _URL.fullmatch(url) and (parts := urlsplit(url)).hostname and parts.port != 0:
            parts.hostname.encode("idna")
            return url.rstrip("/")
    except ValueError:
        pass
    raise InvalidArgument(
        f"Invalid relayer URL: {url[:100]!r}.",
        advice="Use a URL like https://agent.example:8443/path, without a user name or query.",
    )


def _parse_history(content: dict[str, Any]) -> History:
    try:
        genesis = Genesis.decode(base64.b64decode(content["genesis"], validate=True))
    except ValueError as error:
        raise FieldError(f"its genesis is invalid: {error}") from error
    if not content["members"]:
        return History.from_genesis(genesis)
    return MembersFile.parse(content["members"]).verify(genesis)
