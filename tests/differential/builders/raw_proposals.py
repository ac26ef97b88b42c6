"""Raw builders for operator proposals; see `raw`."""

from collections.abc import Sequence
from typing import Final

from tests.differential.builders.raw import head, u16, u64, u128, with_conts

from tallystick_ledger.ids import LedgerId, node_principal
from tallystick_ledger.records import Approval
from tallystick_ledger.signing.keys import SigningKey, prove_possession

UPGRADE: Final = 0x0C01
SUSPEND_KIND: Final = 0x0C02
REFERENCE_WINDOW: Final = 0x0C03
NODE_KIND: Final = 0x0C04
QUORUM: Final = 0x0C05
AUTHORITY: Final = 0x0C06
CEILING: Final = 0x0C07
ISSUER: Final = 0x0C08
WITHDRAW: Final = 0x0C09
SUCCESSION: Final = 0x0205
MEMBERS: Final = 0x0A02
SUSPEND, RESUME = 1, 2
ALLOW, CONSENT, RETRACT = 1, 2, 3
INVITE, CHANGE, PROMOTE, REMOVE = 1, 2, 3, 4
LEARNER, VOTER, GONE = 2, 3, 4


def upgrade(version: int, approvals: Sequence[bytes]) -> bytes:
    """An UPGRADE with a CONT for each approval."""
    return with_conts(head(UPGRADE, 0, {6: u16(version)}), approvals)


def approved_upgrade(ledger_id: LedgerId, version: int, *keys: SigningKey) -> bytes:
    return upgrade(version, sorted(Approval.sign(x, ledger_id, version).encode() for x in keys))


def suspend(operation: int, account: bytes, reference: bytes = b"12 C 345/26") -> bytes:
    """Builds a SUSPEND, which suspends or reinstates an account."""
    return head(SUSPEND_KIND, 0, {6: u16(operation), 8: account, 24: reference})


def reference_window(window_ns: int, cap: int = 1_000) -> bytes:
    """Builds a REFERENCE_WINDOW, which sets how long and how many references are kept."""
    return head(REFERENCE_WINDOW, 0, {8: u64(window_ns), 16: cap.to_bytes(4, "little")})


class NewNode:
    """A node with real signing keys, derived from its id and `seed` unless given."""

    def __init__(
        self, ledger_id: bytes, raft_id: int, seed: int = 0, signers: Sequence[SigningKey] = ()
    ) -> None:
        self.raft_id = raft_id
        own = b"node" + seed.to_bytes(4, "big") + raft_id.to_bytes(8, "big")
        self.seeds = [own + bytes([part]) * 16 for part in (1, 2)]
        self.ledger, self.cosigner = signers or map(SigningKey, self.seeds)
        self.key = self.ledger.public_key
        self.keys = own * 2 + self.key + self.cosigner.public_key
        self.principal = node_principal(LedgerId(ledger_id), raft_id)
        self.proofs = b"".join(
            prove_possession(each, LedgerId(ledger_id), self.principal)
            for each in (self.ledger, self.cosigner)
        )

    def invite(self, role: int = VOTER, addresses: bytes = b"n:1 n:2") -> bytes:
        """Builds the proposal that invites this node."""
        return node(INVITE, self.raft_id, role, self.keys + self.proofs + addresses)

    def change(self, addresses: bytes = b"n:1 n:2") -> bytes:
        """Builds the proposal that gives these keys to the existing node with this id."""
        return node(CHANGE, self.raft_id, 0, self.keys + self.proofs + addresses)


def node(operation: int, raft_id: int, role: int = 0, details: bytes = b"") -> bytes:
    """A NODE, with 5 CONTs if there are details."""
    record = head(NODE_KIND, 0, {6: bytes((operation, role)), 8: u16(raft_id)})
    content = details.ljust(520, b"\0") if details else b""
    return with_conts(record, [content[at : at + 104] for at in range(0, len(content), 104)])


def members(role: int, raft_id: int, number: int, keys: bytes) -> bytes:
    """Builds a MEMBERS record with the next membership."""
    parts = {6: bytes((role,)), 8: u16(raft_id), 12: number.to_bytes(4, "little"), 16: keys}
    return head(MEMBERS, 0, parts)


def quorum(count: int) -> bytes:
    """Builds a QUORUM, which sets how many operators must approve."""
    return head(QUORUM, 0, {6: u16(count)})


def authority(operation: int, certificate_hash: bytes) -> bytes:
    """Builds an AUTHORITY, which adds or retires a TLS authority that clients trust."""
    return head(AUTHORITY, 0, {6: u16(operation), 8: certificate_hash})


def ceiling(unit: bytes, amount: int, revision: int = 1) -> bytes:
    return head(CEILING, 0, {8: unit, 24: u128(amount), 40: u64(revision)})


def succession(operation: int, unit: bytes) -> bytes:
    return head(SUCCESSION, 0, {6: u16(operation), 8: unit})


def issuer(unit: bytes, present: bytes, successor: bytes) -> bytes:
    return head(ISSUER, 0, {8: unit, 24: present, 40: successor})


def withdraw(proposed_at: int) -> bytes:
    return head(WITHDRAW, 0, {8: u64(proposed_at)})
