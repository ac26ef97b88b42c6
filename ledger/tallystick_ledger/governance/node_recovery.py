"""The operators' word that a node starts anew, with an empty directory, under its own id.

Theory of operation
-------------------
A node that has lost its directory has forgotten what it promised, so the other nodes refuse it.
They take it back when operators have signed a `Recovery`. That names the one *incarnation* of each
node that counts from then on: a new one for the lost node, and those that the others have. So a
node that was itself away, or that is recovered later, cannot take an older directory for the right
one. Nodes that are lost, too, have none that counts. A node that joins later is not named, and its
first one counts.

Recoveries have numbers. A node takes only a higher one than it knows, so an old one is worth
nothing. It names incarnations by their fingerprints: whoever holds a node's keys must not learn
from it how that node greets the others.

The file that goes from operator to operator has a line for the recovery, and one for each of them:

    recovery 3f0c…
    operator 8a1b… signature 77d0…

Nothing in it is secret. Bytes: format.md section 6.
"""

import hashlib
import re
import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, Self

from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import LedgerId, PublicKey, Signature, TimestampNs
from tallystick_ledger.limits import KEY_BYTES, MAX_LIVING_NODES, MAX_OPERATORS, SIGNATURE_BYTES
from tallystick_ledger.signing.keys import SigningKey, is_valid_signature

RECOVERY_DOMAIN: Final = b"tallystick/recovery/v1\0"
INCARNATION_DOMAIN: Final = b"tallystick/incarnation/v1\0"
FINGERPRINT_BYTES: Final = 16
LOST: Final = bytes(FINGERPRINT_BYTES)
"""Instead of a fingerprint: no incarnation of the node counts."""
# For operators in other time zones; a thief of the node's keys finds no forgotten one that is good.
VALID_NS: Final = 3 * 24 * 3600 * 1_000_000_000

_HEAD: Final = struct.Struct("<32sQIHH")
_NODE: Final = struct.Struct(f"<H{FINGERPRINT_BYTES}s")
_APPROVAL_BYTES: Final = KEY_BYTES + SIGNATURE_BYTES
_RECOVERY_LINE: Final = re.compile(r"recovery ((?:[0-9a-f]{2})+)")
_OPERATOR_LINE: Final = re.compile(r"operator ([0-9a-f]{64}) signature ([0-9a-f]{128})")


def fingerprint(incarnation: bytes) -> bytes:
    """Names an incarnation without showing it."""
    return hashlib.sha256(INCARNATION_DOMAIN + incarnation).digest()[:FINGERPRINT_BYTES]


@dataclass(frozen=True, slots=True)
class Recovery:
    """What operators sign.

    Attributes:
        ledger_id: Of the ledger.
        until_ns: When it ends, if no node has taken it by then.
        number: Higher than that of all earlier ones.
        raft_id: The node that starts anew.
        incarnations: Fingerprints of all nodes by Raft id; `LOST` for those that are lost, too.
    """

    ledger_id: LedgerId
    until_ns: TimestampNs
    number: int
    raft_id: int
    incarnations: Mapping[int, bytes]

    @property
    def lost(self) -> frozenset[int]:
        """Nodes that are lost besides."""
        return frozenset(each for each, known in self.incarnations.items() if known == LOST)

    @property
    def counting(self) -> dict[int, bytes]:
        """Fingerprints of the other nodes, and of the one that starts anew."""
        return {each: known for each, known in self.incarnations.items() if known != LOST}

    def encode(self) -> bytes:
        """The bytes that stand in a file; what is signed has `RECOVERY_DOMAIN` before them."""
        count = len(self.incarnations)
        head = _HEAD.pack(self.ledger_id, self.until_ns, self.number, self.raft_id, count)
        return head + b"".join(_NODE.pack(*each) for each in sorted(self.incarnations.items()))

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reads what `encode` wrote.

        Raises:
            SavedTextError: It is something else.
        """
        if len(data) < _HEAD.size:
            raise SavedTextError("it is no recovery")
        ledger_id, until_ns, number, raft_id, count = _HEAD.unpack_from(data)
        if count > MAX_LIVING_NODES or len(data) != _HEAD.size + count * _NODE.size:
            raise SavedTextError("it is no recovery")
        nodes: dict[int, bytes] = dict(_NODE.iter_unpack(data[_HEAD.size :]))
        made = cls(LedgerId(ledger_id), TimestampNs(until_ns), number, raft_id, nodes)
        if made.encode() != data or raft_id not in made.counting:
            raise SavedTextError("it is no recovery")
        return made

    @property
    def digest(self) -> bytes:
        """Tells it from others, which may have the same number."""
        return hashlib.sha256(self.encode()).digest()

    def sign(self, operator: SigningKey) -> Signature:
        """An operator's signature."""
        return operator.sign(RECOVERY_DOMAIN + self.encode())


@dataclass(frozen=True, slots=True)
class SignedRecovery:
    """A recovery, and who has signed it."""

    recovery: Recovery
    signatures: Mapping[PublicKey, Signature] = field(default_factory=dict)

    def signed_by(self, operator: SigningKey) -> Self:
        """The same with one more signature."""
        signature = self.recovery.sign(operator)
        return type(self)(self.recovery, {**self.signatures, operator.public_key: signature})

    def agreeing(self, office_of: Callable[[PublicKey], bytes | None]) -> int:
        """How many operators have signed.

        Args:
            office_of: The principal of an operator in office whose key this is; None for others.
        """
        message = RECOVERY_DOMAIN + self.recovery.encode()
        return len(
            {
                operator
                for key, signature in self.signatures.items()
                if (operator := office_of(key)) and is_valid_signature(key, message, signature)
            }
        )

    def encode(self) -> bytes:
        """As nodes get and keep it."""
        body = self.recovery.encode()
        signatures = b"".join(key + each for key, each in sorted(self.signatures.items()))
        return len(body).to_bytes(2, "little") + body + signatures

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reads what `encode` wrote.

        Raises:
            SavedTextError: It is something else.
        """
        end = 2 + int.from_bytes(data[:2], "little")
        signed = data[end:]
        if len(signed) % _APPROVAL_BYTES or len(signed) > MAX_OPERATORS * _APPROVAL_BYTES:
            raise SavedTextError("it is no signed recovery")
        parts = [signed[at : at + _APPROVAL_BYTES] for at in range(0, len(signed), _APPROVAL_BYTES)]
        signatures = {PublicKey(each[:KEY_BYTES]): Signature(each[KEY_BYTES:]) for each in parts}
        return cls(Recovery.decode(data[2:end]), signatures)

    @property
    def text(self) -> str:
        """As a file."""
        lines = [
            f"# Node {self.recovery.raft_id} of a ledger starts anew, with an empty directory.",
            "# An operator signs this with `tallystick node approve FILE`. Nothing here is secret.",
            f"recovery {self.recovery.encode().hex()}",
            *(f"operator {key.hex()} signature {s.hex()}" for key, s in self.signatures.items()),
        ]
        return "\n".join(lines) + "\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads a file.

        Raises:
            SavedTextError: A line is not what it should be.
        """
        recovery: Recovery | None = None
        signatures: dict[PublicKey, Signature] = {}
        for number, line in enumerate(text.splitlines(), start=1):
            words = " ".join(line.split())
            if not words or words.startswith("#"):
                continue
            if recovery is None and (found := _RECOVERY_LINE.fullmatch(words)):
                recovery = Recovery.decode(bytes.fromhex(found[1]))
            elif recovery is not None and (found := _OPERATOR_LINE.fullmatch(words)):
                signatures[PublicKey(bytes.fromhex(found[1]))] = Signature(bytes.fromhex(found[2]))
            else:
                raise SavedTextError("this is no recovery of a node", number)
        if recovery is None:
            raise SavedTextError("there is no recovery of a node in it")
        return cls(recovery, signatures)
