"""Signed notes in the C2SP format, as used for checkpoints and restore statements.

A note is a text followed by signature lines:

    text, ending with a newline
                                                      the last empty line
    — example.org/log Uw2QOkn8srV1yJGh2VYRlL1T…      name, base64(key id ‖ signature)

A key is identified by its name and a 4-byte hash of its name, type and public key. A note can carry
many signatures, and a verifier checks those from keys that it knows. Two types are used:

| type | signature | signed message |
|---|---|---|
| `ED25519` | 64 bytes | the text |
| `COSIGNATURE` | u64 Unix seconds (big-endian), 64 bytes | a header line, the time, the text |

Do not trust a note before calling `signers`. Sources: https://c2sp.org/signed-note,
https://c2sp.org/tlog-cosignature; format.md section 16.
"""

import base64
import binascii
import hashlib
from collections.abc import Collection
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.errors import FieldError, ProofError
from tallystick_ledger.ids import PublicKey, require_length, require_uint
from tallystick_ledger.signing import keys

_DASH: Final = "\N{EM DASH} "
_KEY_ID_BYTES: Final = 4
_TIME_BYTES: Final = 8
_MAX_TIME_S: Final = (1 << 63) - 1  # the maximum in C2SP tlog-cosignature


class KeyType(IntEnum):
    """The byte that identifies a `NoteKey`'s signature type."""

    ED25519 = 1
    COSIGNATURE = 4


@dataclass(frozen=True, slots=True)
class NoteKey:
    """A named public key that verifies note signatures.

    `name` must not contain spaces or `+`. By convention it is a URL without a scheme.
    """

    name: str
    key_type: KeyType
    public_key: PublicKey

    def __post_init__(self) -> None:
        if not _is_name(self.name):
            raise FieldError(
                f"invalid key name {self.name!r}: must be non-empty, without spaces, control "
                "characters or +"
            )
        require_length("public key", self.public_key, limits.KEY_BYTES)

    @property
    def key_id(self) -> bytes:
        hashed = self.name.encode() + b"\n" + self._type_prefixed_key()
        return hashlib.sha256(hashed).digest()[:_KEY_ID_BYTES]

    def encode(self) -> str:
        """Returns the verifier key string, `name+id+base64`."""
        return f"{self.name}+{self.key_id.hex()}+{to_base64(self._type_prefixed_key())}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a verifier key string, raising `ProofError` if it is invalid."""
        name, *rest = text.split("+", 2)
        if len(rest) != 2:
            raise ProofError(f"invalid verifier key {text!r}: expected name+id+key")
        typed = _decode_base64(rest[1])
        try:
            key = cls(name, KeyType(typed[0]), PublicKey(typed[1:]))
        except (IndexError, ValueError) as error:
            raise ProofError(f"invalid or unsupported verifier key {text!r}: {error}") from error
        if key.encode() != text:
            raise ProofError(f"the key id in {text!r} does not match its key")
        return key

    def sign(self, text: str, signing_key: keys.SigningKey, time_s: int = 0) -> "NoteSignature":
        """Signs a note's text. Only cosignatures include the timestamp `time_s`.

        `text` must end with a newline. `time_s` is in Unix seconds.

        Raises:
            FieldError: `signing_key` does not match this key, or `time_s` is out of range.
        """
        if signing_key.public_key != self.public_key:
            raise FieldError(f"the signing key does not match the public key of {self.name}")
        require_uint("time_s", time_s, _MAX_TIME_S)
        stamp = b""
        if self.key_type is KeyType.COSIGNATURE:
            stamp = time_s.to_bytes(_TIME_BYTES, "big")
        signature = signing_key.sign(_signing_input(text, stamp))
        return NoteSignature(self.name, self.key_id, stamp + signature)

    def _type_prefixed_key(self) -> bytes:
        return bytes([self.key_type]) + self.public_key


@dataclass(frozen=True, slots=True)
class NoteSignature:
    """One unverified signature line of a note. See `Note.signers`.

    `blob` is the signature, preceded by a timestamp for a cosignature.
    """

    name: str
    key_id: bytes
    blob: bytes

    def encode(self) -> str:
        return f"{_DASH}{self.name} {to_base64(self.key_id + self.blob)}\n"


@dataclass(frozen=True, slots=True)
class Note:
    """A text with signature lines, which are not necessarily verified.

    The text ends with a newline, and there is at least one signature.
    """

    text: str
    signatures: tuple[NoteSignature, ...]

    def encode(self) -> str:
        """Returns the text, a blank line and the signature lines."""
        return f"{self.text}\n{''.join(line.encode() for line in self.signatures)}"

    @classmethod
    def parse(cls, note: str) -> Self:
        """Parses a note without verifying its signatures.

        Raises:
            ProofError: The note is malformed or too long.
        """
        if len(note) > limits.MAX_NOTE_CHARACTERS:
            raise ProofError(
                f"signed note too long: the maximum is {limits.MAX_NOTE_CHARACTERS} characters"
            )
        if any(character < " " and character != "\n" for character in note):
            raise ProofError(
                "invalid signed note: control characters other than newlines are not allowed"
            )
        if not _is_unicode(note):
            raise ProofError("invalid signed note: not valid UTF-8")
        at = note.rfind("\n\n") + 1
        lines = note[at + 1 :]
        if not at or not lines.endswith("\n"):
            raise ProofError(
                "invalid signed note: expected text, an empty line, and signature lines"
            )
        return cls(note[:at], tuple(_parse_line(line) for line in lines[:-1].split("\n")))

    def with_signatures(self, others: Collection[NoteSignature]) -> Self:
        """Returns a copy with more signatures, omitting duplicates."""
        return type(self)(self.text, tuple(dict.fromkeys((*self.signatures, *others))))

    def signers(self, known: Collection[NoteKey]) -> frozenset[NoteKey]:
        """Returns the keys in `known` that signed the note, ignoring unknown signers.

        Raises:
            ProofError: A signature attributed to a known key is invalid.
        """
        by_id = {(key.name, key.key_id): key for key in known}
        found = set()
        for line in dict.fromkeys(self.signatures):  # verify duplicate lines only once
            key = by_id.get((line.name, line.key_id))
            if key is None:
                continue
            if not _is_signed(self.text, key, line.blob):
                raise ProofError(f"invalid signature from {key.name}")
            found.add(key)
        return frozenset(found)


def _is_signed(text: str, key: NoteKey, blob: bytes) -> bool:
    stamp_bytes = _TIME_BYTES if key.key_type is KeyType.COSIGNATURE else 0
    stamp, signature = blob[:stamp_bytes], blob[stamp_bytes:]
    if len(signature) != limits.SIGNATURE_BYTES or int.from_bytes(stamp, "big") > _MAX_TIME_S:
        return False
    return keys.is_valid_signature(key.public_key, _signing_input(text, stamp), signature)


def _signing_input(text: str, stamp: bytes) -> bytes:
    """Returns the message that a signature or timestamped cosignature covers."""
    if not stamp:
        return text.encode()
    return f"cosignature/v1\ntime {int.from_bytes(stamp, 'big')}\n{text}".encode()


def _parse_line(line: str) -> NoteSignature:
    name, separator, encoded = line.removeprefix(_DASH).partition(" ")
    if not line.startswith(_DASH) or not separator or not _is_name(name):
        raise ProofError(f"invalid signature line: {line[:80]!r}")
    blob = _decode_base64(encoded)
    if len(blob) <= _KEY_ID_BYTES:
        raise ProofError(f"truncated signature from {name}")
    return NoteSignature(name, blob[:_KEY_ID_BYTES], blob[_KEY_ID_BYTES:])


def _is_name(name: str) -> bool:
    is_one_word = bool(name) and "+" not in name and not any(map(str.isspace, name))
    return is_one_word and min(name) > " " and _is_unicode(name)


def _is_unicode(text: str) -> bool:
    """Returns whether the text is free of surrogates and so can be encoded as UTF-8."""
    return not any("\ud800" <= character <= "\udfff" for character in text)


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _decode_base64(text: str) -> bytes:
    """Decodes base64, raising `ProofError` if it is invalid or not canonical."""
    try:
        data = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise ProofError(f"invalid base64: {text[:80]!r}") from error
    if to_base64(data) != text:
        raise ProofError(f"non-canonical base64: {text[:80]!r}")
    return data
