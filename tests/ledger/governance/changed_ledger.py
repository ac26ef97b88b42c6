"""A ledger whose founders were replaced at log size 10, and restore decisions for it."""

from dataclasses import replace

from tests.ledger.receipt_samples import GENESIS as SAMPLE
from tests.ledger.receipt_samples import NODE_KEYS, TIME_NS

from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import ProvedDecision, Restoration
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey

A, B, C, D, D2, E, F = (SigningKey(bytes([number]) * 32) for number in range(0x40, 0x47))
GENESIS = replace(SAMPLE, operators=sorted(x.public_key for x in (A, B, C)), operator_quorum=2)
COSIGNERS = {raft_id: keys[1] for raft_id, keys in NODE_KEYS.items()}
COSIGNERS |= {raft_id: SigningKey(bytes([0x50 + raft_id]) * 32) for raft_id in (4, 5, 6)}
FIRST_NODES = Membership.from_genesis(GENESIS)
LATER_NODES = Membership(
    {x: Member(x, bytes(32), bytes(32), COSIGNERS[x].public_key) for x in (4, 5, 6)}, number=9
)
HISTORY = History(GENESIS, ((0, FIRST_NODES), (10, LATER_NODES)))


def office(*keys, quorum=2, nodes=LATER_NODES):
    """Each key is an operator of its own, except that D2 is a second key of D."""
    owners = {key.public_key: (D if key is D2 else key).public_key[:16] for key in keys}
    return Signatories.of(owners, quorum, nodes)


PRESENT = office(D, D2, E, F)


def decided(*operators, size=20, after=None, time_ns=TIME_NS):
    before = restore.hash_of(after) if after else b""
    text = Restoration(origin_of(GENESIS), size, bytes(32), size, time_ns, before).encode()
    signed = (restore.sign(text, GENESIS, key, [key.public_key]) for key in operators)
    return Note(text, tuple(note.signatures[0] for note in signed))


def proved(note, listed=PRESENT, by=(4, 5)):
    text = listed.encode(restore.hash_of(note))
    signatures = tuple(listed.cosign(text, GENESIS, x, COSIGNERS[x], 1) for x in by)
    return ProvedDecision(note.text, note.signatures, Note(text, signatures))


def ended(size):
    """Returns a decision that all genesis nodes have signed."""
    text = decided(size=size).text
    signed = (restore.sign_end(text, GENESIS, x, keys[0]) for x, keys in NODE_KEYS.items())
    return Note(text, tuple(note.signatures[0] for note in signed))
