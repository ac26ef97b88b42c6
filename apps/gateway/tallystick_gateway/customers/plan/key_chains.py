"""Decides which SPEND key a member should have, and how the ledger gets there.

A member's row has its earlier private keys too, so any rotation can be signed again. A managed
member's next key is derived from its key and the OWNER key, so an older row can follow a rotation.
"""

import hmac
from dataclasses import replace

from tallystick import Scope, Signer, SigningKey
from tallystick_gateway.customers import key_records
from tallystick_gateway.customers.plan.inputs import LedgerRows, Means
from tallystick_gateway.customers.plan.outputs import Step
from tallystick_gateway.store.members import Member


def successor(owner: Signer, seed: bytes, *, is_removal: bool = True) -> SigningKey:
    """Derives a managed member's next key, after its removal or else for a new custody seed."""
    label = b"tallystick/gateway/next" if is_removal else b"tallystick/gateway/rekeyed"
    return SigningKey(hmac.digest(owner.key.seed, label + seed, "sha256"))


def follow(member: Member, ledger: LedgerRows, owner: Signer) -> tuple[Member, bool]:
    """Returns a managed member with the rotations that the ledger has and its row lacks, and
    whether any of them was for its removal.
    """
    was_removed = False
    while member.seed and not ledger.is_active(member.spend_key):
        for is_removal in (True, False):
            key = successor(owner, member.seed, is_removal=is_removal)
            if key.public_key.hex() in ledger.keys:
                member, was_removed = member.with_next_key(key), was_removed or is_removal
                break
        else:
            break
    return member, was_removed


def live_key(member: Member, ledger: LedgerRows) -> SigningKey | None:
    """Returns the newest of a member's keys that the ledger has, if that key is active."""
    for seed in reversed(member.seeds):
        key = SigningKey(seed)
        if (public := key.public_key.hex()) in ledger.keys:
            return key if ledger.is_active(public) else None
    return None


def rotations(member: Member, live: SigningKey, ledger: LedgerRows) -> list[Step]:
    """Returns the rotations from the key that the ledger has to the member's newest key."""
    steps, old = [], live
    for seed in member.seeds[member.seeds.index(live.seed) + 1 :]:
        signer, old = member.signer(old), SigningKey(seed)
        record = key_records.rotate_key(old, ledger.ledger_id, signer.principal)
        steps.append(Step(member.id, signer, [record]))
    return steps


def without_rotations(member: Member, live: SigningKey) -> Member:
    """Returns a member that keeps the key that the ledger has."""
    earlier = member.seeds[: member.seeds.index(live.seed)]
    return replace(member, seed=live.seed, spend_key=live.public_key.hex(), earlier_seeds=earlier)


def on_chain(member: Member, chain: tuple[str, ...], ledger: LedgerRows) -> Member:
    """Returns a member whose budget is on a key of the chain that really pays."""
    if not chain:  # only an active key can read its chain
        return member
    if member.first_key in chain[1:]:
        return replace(member, anchor_key=anchor_of(member, ledger) or member.first_key)
    return replace(member, first_key=chain[0], anchor_key="")


def anchor_of(member: Member, ledger: LedgerRows) -> str:
    """Returns the active key that keeps a member's budget in force, if there is one."""
    if ledger.is_active(member.anchor_key):
        return member.anchor_key
    return ledger.active_successor(member.first_key)


def is_anchored(member: Member, ledger: LedgerRows) -> bool:
    """Whether a member's active key is delegated under the key that has its budget."""
    if chain := ledger.chains.get(member.id):
        return member.first_key in chain[1:]
    return ledger.is_active(member.anchor_key)  # the key was not active when chains were read


def has_revoked_anchor(member: Member, ledger: LedgerRows) -> bool:
    """Whether a member's key is delegated under an anchor that has ended, and so cannot pay."""
    return is_anchored(member, ledger) and not anchor_of(member, ledger)


def needs_anchor(member: Member, team_key: str, ledger: LedgerRows, means: Means) -> bool:
    """Whether an unmanaged member's limits must outlive its key. An anchor counts towards the
    ledger's cap on active keys, and the number of members without an identity is unbounded. So such
    a member gets an anchor only if it has something to preserve.
    """
    if member.anchor_key:
        return False
    if member.identity or any(each != team_key for each in ledger.chains.get(member.id, ())[1:]):
        return True
    key = ledger.keys.get(member.spend_key)
    expires = key and key.until_ns  # an anchor's expiry would end the next key too
    return has_spent(member, ledger) and not expires and means.spare_anchors > 0


def has_spent(member: Member, ledger: LedgerRows) -> bool:
    """Whether any current period of a member's budget counts some spending."""
    rows = ledger.limits.get(member.first_key, {})
    return any(row.used_at(ledger.now_ns) for row in rows.values())


def retirement(
    member: Member, live: SigningKey, anchor: SigningKey | None, ledger: LedgerRows
) -> Step:
    """Returns the step with which a SPEND key ends itself, by a rotation if there is an anchor."""
    signer = member.signer(live)
    revocation = [key_records.revoke_key(live.public_key, signer.principal)]
    if anchor is None:
        return Step(member.id, signer, revocation)
    rotation = key_records.rotate_key(anchor, ledger.ledger_id, signer.principal)
    return Step(member.id, signer, [rotation], revocation)


def is_spend_key(key: str, ledger: LedgerRows) -> bool:
    return key in ledger.keys and ledger.keys[key].scope is Scope.SPEND
