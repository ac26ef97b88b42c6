"""A standalone kernel with a few parties that can pay each other."""

import os
import time
from collections.abc import Iterable
from dataclasses import dataclass

from tallystick_core import Kernel, build_block
from tests.cluster.random_transfers import PARTIES, Party, RandomTransfers

from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.ids import AccountId, Amount, PrincipalId, UnitId, object_id
from tallystick_ledger.ids import operator_principal as operator_id_of
from tallystick_ledger.records import (
    Account,
    AccountOperation,
    Issue,
    Principal,
    PrincipalType,
    Record,
    Unit,
)
from tallystick_ledger.signing.keys import SigningKey, prove_possession


@dataclass(frozen=True, slots=True)
class FundedKernel:
    """A kernel and its funded parties."""

    kernel: Kernel
    genesis: Genesis
    traffic: RandomTransfers
    operator: SigningKey


def make_world() -> FundedKernel:
    """Registers parties, a unit, accounts and money, block by block."""
    operator, node, cosigner = (SigningKey(os.urandom(32)) for _ in range(3))
    genesis = Genesis(
        random_bytes=os.urandom(32),
        origin="tallystick.test/pipeline",
        operators=(operator.public_key,),
        nodes=(
            GenesisNode(
                raft_id=1,
                transport_identity=os.urandom(32),
                ledger_key=node.public_key,
                cosigner_key=cosigner.public_key,
            ),
        ),
    )
    kernel = Kernel(genesis.encode())
    ledger_id = genesis.ledger_id
    operator_id = operator_id_of(ledger_id, 0)
    keys = [SigningKey(os.urandom(32)) for _ in range(PARTIES)]
    registration = fresh_id()
    principals = [
        PrincipalId(object_id(ledger_id, operator_id, registration, index))
        for index in range(PARTIES)
    ]
    records = b"".join(
        Principal(
            PrincipalType.ORGANISATION,
            key.public_key,
            prove_possession(key, ledger_id, principal),
            principal,
        ).encode(b"")
        for key, principal in zip(keys, principals, strict=True)
    )
    apply(kernel, sign_envelope(ledger_id, operator, registration, records), PARTIES)
    unit_envelope = fresh_id()
    unit = UnitId(object_id(ledger_id, operator_id, unit_envelope, 0))
    record = encoded([Unit(symbol="TOK", exponent=0, issuer=principals[0])])
    apply(kernel, sign_envelope(ledger_id, operator, unit_envelope, record), 1)
    parties = []
    for key, principal in zip(keys, principals, strict=True):
        opening = fresh_id()
        account = AccountId(object_id(ledger_id, principal, opening, 0))
        record = encoded([Account(AccountOperation.OPEN, unit)])
        apply(kernel, sign_envelope(ledger_id, key, opening, record), 1)
        parties.append(Party(key, principal, account))
    issues = encoded(Issue(unit, party.account, Amount(1 << 60)) for party in parties)
    apply(kernel, sign_envelope(ledger_id, keys[0], fresh_id(), issues), PARTIES)
    return FundedKernel(kernel, genesis, RandomTransfers(ledger_id, unit, tuple(parties)), operator)


def encoded(records: Iterable[Record]) -> bytes:
    """Concatenates the encoded records, each with a new nonce."""
    return b"".join(record.encode(os.urandom(record.nonce_bytes)) for record in records)


def apply(kernel: Kernel, envelope: bytes, record_count: int) -> None:
    """Applies one envelope in its own block and requires it to succeed."""
    status = kernel.status()
    block = build_block(
        [envelope],
        timestamp_ns=max(time.time_ns(), status.min_next_timestamp_ns),
        first_sequence=status.next_sequence,
        rules_version=1,
        envelope_count=1,
        record_count=record_count,
    )
    applied = kernel.apply(block)
    if not applied.plain:
        message = f"the world was refused: {applied.results.hex()}"
        raise RuntimeError(message)
