"""Signed notes: a text, and lines that say who signed it. C2SP signed-note.

    text, ends with a newline
                                                      an empty line, the last one
    — example.org/log Uw2QOkn8srV1yJGh2VYRlL1T…      name, base64(key id ‖ signature)

A key is known by its name and by four bytes of a hash over name, type and key, so a note can carry
signatures of many keys, and a reader looks at those that it knows. Two types are in use here:

| type | signature | over |
|---|---|---|
| `ED25519` | 64 bytes | the text |
| `COSIGNATURE` | u64 seconds since 1970 (big-endian), 64 bytes | a line, the time, the text |

Nothing of a note may be believed before `signers` has said who signed it. Sources:
https://c2sp.org/signed-note, https://c2sp.org/tlog-cosignature; format.md section 16.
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
_MAX_TIME_S: Final = (1 << 63) - 1  # by C2SP tlog-cosignature


class KeyType(IntEnum):
    """What a key signs; part of its id."""

    ED25519 = 1
    COSIGNATURE = 4


@dataclass(frozen=True, slots=True)
class NoteKey:
    """A key whose signatures a reader looks for.

    Attributes:
        name: Without spaces and `+`; by custom a URL without scheme.
        key_type: What it signs.
        public_key: 32 bytes.
    """

    name: str
    key_type: KeyType
    public_key: PublicKey

    def __post_init__(self) -> None:
        """Raises FieldError for a name or key that no note can carry."""
        if not _is_name(self.name):
            raise FieldError(f"{self.name!r} is no name of a key")
        require_length("public key", self.public_key, limits.KEY_BYTES)

    @property
    def key_id(self) -> bytes:
        """The 4 bytes that stand before its signatures."""
        hashed = self.name.encode() + b"\n" + self._typed()
        return hashlib.sha256(hashed).digest()[:_KEY_ID_BYTES]

    def encode(self) -> str:
        """Returns the verifier key as policies write it: `name+id+key`."""
        return f"{self.name}+{self.key_id.hex()}+{to_base64(self._typed())}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads a verifier key.

        Raises:
            ProofError: It is none, or of a type that is not in use here.
        """
        name, *rest = text.split("+", 2)
        if len(rest) != 2:
            raise ProofError(f"{text!r} is no verifier key")
        typed = _decoded(rest[1])
        try:
            key = cls(name, KeyType(typed[0]), PublicKey(typed[1:]))
        except (IndexError, ValueError) as error:
            raise ProofError(f"{text!r} is no verifier key of a known type: {error}") from error
        if key.encode() != text:
            raise ProofError(f"the id in {text!r} is not that of its key")
        return key

    def sign(self, text: str, signing_key: keys.SigningKey, time_s: int = 0) -> "NoteSignature":
        """Signs a text under this name.

        Args:
            text: Ends with a newline.
            signing_key: Its other half.
            time_s: Of a cosignature, seconds since 1970.

        Raises:
            FieldError: That is the half of another key, or no time.
        """
        if signing_key.public_key != self.public_key:
            raise FieldError(f"the key is not that of {self.name}")
        require_uint("time_s", time_s, _MAX_TIME_S)
        stamp = b""
        if self.key_type is KeyType.COSIGNATURE:
            stamp = time_s.to_bytes(_TIME_BYTES, "big")
        signature = signing_key.sign(_signed(text, stamp))
        return NoteSignature(self.name, self.key_id, stamp + signature)

    def _typed(self) -> bytes:
        return bytes([self.key_type]) + self.public_key


@dataclass(frozen=True, slots=True)
class NoteSignature:
    """A line below a text. By itself it says nothing: see `Note.signers`.

    Attributes:
        name: Of the key.
        key_id: 4 bytes.
        blob: What the key's type makes of the signature.
    """

    name: str
    key_id: bytes
    blob: bytes

    def encode(self) -> str:
        """Returns the line, with its newline."""
        return f"{_DASH}{self.name} {to_base64(self.key_id + self.blob)}\n"


@dataclass(frozen=True, slots=True)
class Note:
    """A text and the signatures that came with it.

    Attributes:
        text: Ends with a newline.
        signatures: At least one.
    """

    text: str
    signatures: tuple[NoteSignature, ...]

    def encode(self) -> str:
        """Returns the note; `parse` gives the same again."""
        return f"{self.text}\n{''.join(line.encode() for line in self.signatures)}"

    @classmethod
    def parse(cls, note: str) -> Self:
        """Reads a note's shape; says nothing about its signatures.

        Raises:
            ProofError: It is none, or larger than any that is needed.
        """
        if len(note) > limits.MAX_NOTE_CHARACTERS:
            raise ProofError(f"a note has at most {limits.MAX_NOTE_CHARACTERS} characters")
        if any(character < " " and character != "\n" for character in note):
            raise ProofError("a note has no control characters but newlines")
        if not _is_unicode(note):
            raise ProofError("a note is UTF-8")
        at = note.rfind("\n\n") + 1
        lines = note[at + 1 :]
        if not at or not lines.endswith("\n"):
            raise ProofError("a note is a text, an empty line, and signatures")
        return cls(note[:at], tuple(_parse_line(line) for line in lines[:-1].split("\n")))

    def with_signatures(self, others: Collection[NoteSignature]) -> Self:
        """Returns the note with further signatures, each of them once."""
        return type(self)(self.text, tuple(dict.fromkeys((*self.signatures, *others))))

    def signers(self, known: Collection[NoteKey]) -> frozenset[NoteKey]:
        """Returns those of these keys that signed the text, and ignores lines of others.

        Raises:
            ProofError: A line is in the name of one of them, but its signature is not good.
        """
        by_id = {(key.name, key.key_id): key for key in known}
        found = set()
        for line in dict.fromkeys(self.signatures):  # repeated lines cost no more time
            key = by_id.get((line.name, line.key_id))
            if key is None:
                continue
            if not _is_signed(self.text, key, line.blob):
                raise ProofError(f"the signature of {key.name} is not good")
            found.add(key)
        return frozenset(found)


def _is_signed(text: str, key: NoteKey, blob: bytes) -> bool:
    stamp_bytes = _TIME_BYTES if key.key_type is KeyType.COSIGNATURE else 0
    stamp, signature = blob[:stamp_bytes], blob[stamp_bytes:]
    if len(signature) != limits.SIGNATURE_BYTES or int.from_bytes(stamp, "big") > _MAX_TIME_S:
        return False
    return keys.is_valid_signature(key.public_key, _signed(text, stamp), signature)


def _signed(text: str, stamp: bytes) -> bytes:
    """What is signed: the text, for a cosignature with its time before it."""
    if not stamp:
        return text.encode()
    return f"cosignature/v1\ntime {int.from_bytes(stamp, 'big')}\n{text}".encode()


def _parse_line(line: str) -> NoteSignature:
    name, separator, encoded = line.removeprefix(_DASH).partition(" ")
    if not line.startswith(_DASH) or not separator or not _is_name(name):
        raise ProofError(f"{line[:80]!r} is no line of a signature")
    blob = _decoded(encoded)
    if len(blob) <= _KEY_ID_BYTES:
        raise ProofError(f"the signature of {name} is cut off")
    return NoteSignature(name, blob[:_KEY_ID_BYTES], blob[_KEY_ID_BYTES:])


def _is_name(name: str) -> bool:
    is_one_word = bool(name) and "+" not in name and not any(map(str.isspace, name))
    return is_one_word and min(name) > " " and _is_unicode(name)


def _is_unicode(text: str) -> bool:
    """Whether UTF-8 can write it: a string may hold halves of surrogate pairs."""
    return not any("\ud800" <= character <= "\udfff" for character in text)


def to_base64(data: bytes) -> str:
    """Returns how notes, checkpoints and receipts write bytes."""
    return base64.b64encode(data).decode()


def _decoded(text: str) -> bytes:
    """Reads base64 in its one form: no other alphabet, no spaces, padded, with zero spare bits."""
    try:
        data = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise ProofError(f"{text[:80]!r} is not base64") from error
    if to_base64(data) != text:
        raise ProofError(f"{text[:80]!r} is not how base64 writes it")
    return data
