"""The operator-signed authorization for a node that lost its data to rejoin.

A node that lost its data directory has forgotten its Raft promises, so its peers reject it until
operators sign a `Recovery`. The recovery names the one valid *incarnation* of each node: a new one
for the recovered node and the current ones for the others. A node that was unreachable, or is
recovered later, therefore cannot mistake a stale directory for the current one. Other lost nodes
have no valid incarnation. A node that joins later is not listed, and its first incarnation is
accepted.

Recoveries are numbered, and a node accepts only a higher number than it has seen, which prevents
replays. Incarnations are given as fingerprints, so that someone who holds a node's keys cannot
learn the value that the node presents to its peers.

The file that operators pass around has one line for the recovery and one per signature:

    recovery 3f0c…
    operator 8a1b… signature 77d0…

It contains no secrets. Encoding: format.md section 6.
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
"""The all-zero value that stands in for the incarnation fingerprint of a lost node."""
# Long enough for operators in other time zones, but an attacker with the node's keys cannot use a
# forgotten recovery.
VALID_NS: Final = 3 * 24 * 3600 * 1_000_000_000

_HEAD: Final = struct.Struct("<32sQIHH")
_NODE: Final = struct.Struct(f"<H{FINGERPRINT_BYTES}s")
_APPROVAL_BYTES: Final = KEY_BYTES + SIGNATURE_BYTES
_RECOVERY_LINE: Final = re.compile(r"recovery ((?:[0-9a-f]{2})+)")
_OPERATOR_LINE: Final = re.compile(r"operator ([0-9a-f]{64}) signature ([0-9a-f]{128})")


def fingerprint(incarnation: bytes) -> bytes:
    """Returns a 16-byte hash that identifies a node's incarnation without revealing it."""
    return hashlib.sha256(INCARNATION_DOMAIN + incarnation).digest()[:FINGERPRINT_BYTES]


@dataclass(frozen=True, slots=True)
class Recovery:
    """An authorization for one node to rejoin the cluster with a new data directory.

    Attributes:
        ledger_id: The ledger's id.
        until_ns: The expiry time, unless a node has accepted the recovery by then.
        number: A number higher than that of every earlier recovery.
        raft_id: The node that rejoins.
        incarnations: The fingerprint of each node by Raft id, or `LOST` for other lost nodes.
    """

    ledger_id: LedgerId
    until_ns: TimestampNs
    number: int
    raft_id: int
    incarnations: Mapping[int, bytes]

    @property
    def lost(self) -> frozenset[int]:
        return frozenset(each for each, known in self.incarnations.items() if known == LOST)

    @property
    def counting(self) -> dict[int, bytes]:
        """The incarnation fingerprints of the nodes that are not lost, by Raft id."""
        return {each: known for each, known in self.incarnations.items() if known != LOST}

    def encode(self) -> bytes:
        """Returns the canonical encoding. Operators sign it prefixed by `RECOVERY_DOMAIN`."""
        count = len(self.incarnations)
        head = _HEAD.pack(self.ledger_id, self.until_ns, self.number, self.raft_id, count)
        return head + b"".join(_NODE.pack(*each) for each in sorted(self.incarnations.items()))

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes a node recovery authorization, raising `SavedTextError` if it is invalid or not
        canonical.
        """
        if len(data) < _HEAD.size:
            raise SavedTextError("invalid node recovery statement: too short")
        ledger_id, until_ns, number, raft_id, count = _HEAD.unpack_from(data)
        if count > MAX_LIVING_NODES or len(data) != _HEAD.size + count * _NODE.size:
            raise SavedTextError("invalid node recovery statement: wrong length or node count")
        nodes: dict[int, bytes] = dict(_NODE.iter_unpack(data[_HEAD.size :]))
        made = cls(LedgerId(ledger_id), TimestampNs(until_ns), number, raft_id, nodes)
        if made.encode() != data or raft_id not in made.counting:
            raise SavedTextError(
                "invalid node recovery statement: its encoding is not canonical, or it lacks the "
                "new incarnation id of the node to recover"
            )
        return made

    @property
    def digest(self) -> bytes:
        """The authorization's SHA-256 hash, which tells apart two authorizations with the same
        recovery number.
        """
        return hashlib.sha256(self.encode()).digest()

    def sign(self, operator: SigningKey) -> Signature:
        return operator.sign(RECOVERY_DOMAIN + self.encode())


@dataclass(frozen=True, slots=True)
class SignedRecovery:
    recovery: Recovery
    signatures: Mapping[PublicKey, Signature] = field(default_factory=dict)

    def signed_by(self, operator: SigningKey) -> Self:
        signature = self.recovery.sign(operator)
        return type(self)(self.recovery, {**self.signatures, operator.public_key: signature})

    def agreeing(self, office_of: Callable[[PublicKey], bytes | None]) -> int:
        """Returns the number of distinct current operators with a valid signature.

        `office_of` maps a key to the principal of a current operator, or to None.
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
        body = self.recovery.encode()
        signatures = b"".join(key + each for key, each in sorted(self.signatures.items()))
        return len(body).to_bytes(2, "little") + body + signatures

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes the binary form without verifying the signatures.

        Raises:
            SavedTextError: The data is malformed.
        """
        end = 2 + int.from_bytes(data[:2], "little")
        signed = data[end:]
        if len(signed) % _APPROVAL_BYTES or len(signed) > MAX_OPERATORS * _APPROVAL_BYTES:
            raise SavedTextError(
                "invalid signed recovery statement: its signatures have the wrong length"
            )
        parts = [signed[at : at + _APPROVAL_BYTES] for at in range(0, len(signed), _APPROVAL_BYTES)]
        signatures = {PublicKey(each[:KEY_BYTES]): Signature(each[KEY_BYTES:]) for each in parts}
        return cls(Recovery.decode(data[2:end]), signatures)

    @property
    def text(self) -> str:
        """The contents of the recovery file that operators exchange."""
        lines = [
            (
                f"# Node {self.recovery.raft_id} of a ledger will be recovered, "
                "starting from an empty directory."
            ),
            "# An operator signs this with `tallystick node approve FILE`. Nothing here is secret.",
            f"recovery {self.recovery.encode().hex()}",
            *(f"operator {key.hex()} signature {s.hex()}" for key, s in self.signatures.items()),
        ]
        return "\n".join(lines) + "\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a recovery file without verifying the signatures.

        Raises:
            SavedTextError: A line is invalid, or the `recovery` line is missing.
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
                raise SavedTextError("unexpected line in a node recovery file", number)
        if recovery is None:
            raise SavedTextError("not a node recovery file: the `recovery` line is missing")
        return cls(recovery, signatures)
