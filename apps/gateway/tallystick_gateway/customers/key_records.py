"""Builds the records that set up a principal's keys and limits, for one atomic envelope."""

from tallystick.building.draft import build
from tallystick_ledger.ids import NO_ID, LedgerId, PrincipalId, PublicKey, Signature, UnitId, ZoneId
from tallystick_ledger.records import (
    Delegate,
    Key,
    KeyOperation,
    Limit,
    LimitOperation,
    LimitTarget,
    LimitWindow,
    Record,
    Scope,
)
from tallystick_ledger.signing.keys import (
    SigningKey,
    is_acceptable_key,
    is_valid_signature,
    possession_bytes,
    prove_possession,
)
from tallystick_ledger.state_rows import LimitRow
from tallystick_ledger.time_zones import zone_id


def consent(key: SigningKey, ledger: LedgerId, principal: PrincipalId) -> bytes:
    """Returns a public key with its proof of possession for a principal."""
    return key.public_key + prove_possession(key, ledger, principal)


def is_consent(data: bytes, ledger: LedgerId, principal: PrincipalId) -> bool:
    key = PublicKey(data[:32])
    message = possession_bytes(ledger, principal, key)
    return is_acceptable_key(key) and is_valid_signature(key, message, data[32:])


def add_key(consented: bytes, principal: PrincipalId, scope: Scope) -> Record:
    key, proof = PublicKey(consented[:32]), Signature(consented[32:])
    return Key(KeyOperation.ADD, key, principal, scope, proof)


def rotate_key(new: SigningKey, ledger: LedgerId, principal: PrincipalId) -> Record:
    """Returns the record that replaces the key that signs it."""
    proof = prove_possession(new, ledger, principal)
    return Key(KeyOperation.ROTATE, new.public_key, principal, None, proof)


def revoke_key(key: bytes, principal: PrincipalId) -> Record:
    return Key(KeyOperation.REVOKE, PublicKey(key), principal)


def delegate(key: bytes, parent: bytes) -> Record:
    return Delegate(PublicKey(key), PublicKey(parent))


def zone_of(ledger: LedgerId, name: str) -> ZoneId:
    return ZoneId(NO_ID) if name == "UTC" else zone_id(ledger, name)


def limit_key(key: bytes, window: LimitWindow, unit: UnitId, amount: int, zone: bytes) -> Record:
    where = ZoneId(NO_ID if window is LimitWindow.TOTAL else zone)
    return build(Limit, LimitTarget.KEY, window, key, unit, amount, where)


def end_limit(row: LimitRow) -> Record:
    return Limit(row.target, row.window, row.subject, row.unit, operation=LimitOperation.END)
