"""Parses IDs and public keys given on the command line."""

from tallystick.errors import InvalidArgument
from tallystick.texts.hexadecimal import bytes_of, id_advice
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import ID_BYTES, KEY_BYTES


def parse_id(what: str, text: str) -> bytes:
    """Parses an ID of 32 hex digits, raising `InvalidArgument` if it is malformed.

    `what` names the kind of ID in the error message.
    """
    raw = bytes_of(text)
    if len(raw) != ID_BYTES:
        raise InvalidArgument(f"Invalid {what} ID: {text!r}.", advice=id_advice(text))
    return raw


def parse_public_key(text: str) -> PublicKey:
    raw = bytes_of(text)
    if len(raw) != KEY_BYTES:
        raise InvalidArgument(
            f"Invalid public key: {text!r}.",
            advice="Expected 64 hexadecimal digits, as printed by `tallystick key show`.",
        )
    return PublicKey(raw)
