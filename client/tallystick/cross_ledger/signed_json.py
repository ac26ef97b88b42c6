"""Signs and parses the JSON documents used for introductions and offers.

A document has a `format` and a hex `signature`. The signed message is the format, a zero byte, and
the object without `signature` as ASCII JSON with sorted keys and no spaces. Reformatting a file
therefore keeps it valid, and a signature cannot be reused for another format.
"""

import json
from collections.abc import Collection, Mapping
from typing import Any, Final

from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import FieldError
from tallystick_ledger.limits import SIGNATURE_BYTES
from tallystick_ledger.signing.keys import SigningKey, is_valid_signature

_DIGITS: Final = frozenset("0123456789abcdef")


def sign_text(kind: str, content: Mapping[str, object], key: SigningKey) -> str:
    whole = {"format": kind, **content}
    return json.dumps(whole | {"signature": key.sign(_signing_input(whole)).hex()}, indent=1) + "\n"


def parse_text(kind: str, text: str, names: Collection[str]) -> dict[str, Any]:
    """Parses a JSON document in the format `kind`, without verifying its signature.

    Raises:
        LedgerError: The text is not JSON, or has the wrong format or keys.
    """
    content = parse_json(text)
    if not isinstance(content, dict) or content.get("format") != kind:
        raise FieldError(f"the document's format is not {kind}")
    return require_object("it", content, ("format", "signature", *names))


def require_signature(content: Mapping[str, object], key: bytes) -> None:
    signature = decode_hex("signature", content["signature"], SIGNATURE_BYTES)
    signed = {name: value for name, value in content.items() if name != "signature"}
    if not is_valid_signature(key, _signing_input(signed), signature):
        raise FieldError(f"the document was not signed by key {key.hex()}")


def require_object(name: str, value: object, names: Collection[str]) -> dict[str, Any]:
    """Returns `value`, or raises FieldError unless it has exactly the keys `names`."""
    if not isinstance(value, dict) or value.keys() != set(names):
        raise FieldError(f"{name} must be an object with the keys {', '.join(names)}")
    return value


def decode_hex(name: str, value: object, length: int) -> bytes:
    """Decodes a lowercase hex string of `length` bytes, or raises FieldError."""
    if not isinstance(value, str) or len(value) != 2 * length or not _DIGITS.issuperset(value):
        raise FieldError(f"{name} must be {2 * length} hexadecimal digits")
    return bytes.fromhex(value)


def _signing_input(content: Mapping[str, object]) -> bytes:
    try:
        text = json.dumps(content, sort_keys=True, separators=(",", ":"))
    except RecursionError as error:
        raise FieldError("the document is nested too deeply") from error
    return f"{content['format']}\0{text}".encode()
