"""The cases of receipt.json: valid receipts, and an invalid one per rule."""

from dataclasses import replace
from typing import Any, Final

from tests.ledger.receipt_samples import (
    GENESIS,
    TIME_NS,
    note,
    receipt,
    receipt_with_conts,
    record,
)
from tests.vectors.fixed import Json

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import RECORD_BYTES
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.proofs.receipts import ProvedEffect, SignedReceipt
from tallystick_ledger.results import Result

GOOD: Final = receipt()
EFFECT: Final = GOOD.effects[0]
WITH_CONTS: Final = receipt_with_conts()
LEAF_BYTE: Final = 0x40


def content() -> Json:
    """The content of receipt.json."""
    return {"section": 17, "genesis": GENESIS.encode().hex(), "cases": cases()}


def cases() -> list[Json]:
    """Returns all cases. `cosigners` lists the Raft ids that cosigned a valid receipt."""
    good = (
        ("one-effect", "record 0 of three", receipt(0)),
        ("two-effects", "record 1 of three", GOOD),
        ("no-effect", "record 2 of three, whose neighbours have effects", receipt(2)),
        ("with-a-cont", "head and CONT", WITH_CONTS),
        ("two-nodes", "it is for the reader to say whether they are enough", _signed_by(1, 3)),
        ("fewer-effects", "one of two is shown", replace(GOOD, effects=GOOD.effects[1:])),
    )
    return [
        *(_case(name, why, made, made.verify(GENESIS).cosigners) for name, why, made in good),
        *(_case(name, why, replace(GOOD, **changes)) for name, why, changes in _spoilt()),
        *(_case(name, why, replace(WITH_CONTS, **changes)) for name, why, changes in _conts()),
    ]


def _spoilt() -> list[tuple[str, str, dict[str, Any]]]:
    signatures = GOOD.checkpoint.signatures
    refused = Result(Code.INSUFFICIENT_FUNDS, 0).encode()
    return [
        ("other-record", "it is not in the envelope", {"record": record(9)}),
        ("other-place", "the paths lead elsewhere", {"record_index": 0}),
        ("path-reversed", "of the record", {"record_path": GOOD.record_path[::-1]}),
        ("other-result", "it was done, not refused", {"result": refused}),
        ("other-leaf-index", "the leaf is at 1", {"leaf_index": 0}),
        ("leaf-outside", "the tree has three", {"leaf_index": 3}),
        ("path-short", "of the leaf", {"log_path": GOOD.log_path[:-1]}),
        ("path-long", "of the leaf", {"log_path": (*GOOD.log_path, bytes(32))}),
        ("other-sequence", "in the leaf", {"leaf": _leaf(first_sequence=3)}),
        ("other-time", "in the leaf", {"leaf": _leaf(timestamp_ns=TIME_NS)}),
        ("other-count", "leaf and header differ", {"leaf": _leaf(record_count=4)}),
        ("not-signed", "the envelope", {"leaf": _leaf(signature=bytes(64))}),
        ("no-header", "the leaf has zeros", {"leaf": _leaf(header=bytes(192))}),
        ("effect-moved", "it is at 1", {"effects": (replace(EFFECT, position=0),)}),
        ("effect-twice", "positions ascend", {"effects": (EFFECT, EFFECT)}),
        ("effects-reversed", "positions ascend", {"effects": GOOD.effects[::-1]}),
        ("foreign-effect", "it is that of record 0", {"effects": receipt(0).effects}),
        ("effect-unproved", "no path", {"effects": (ProvedEffect(1, EFFECT.data, ()),)}),
        ("fewer-in-all", "there are three", {"effect_count": 2}),
        ("effects-denied", "there are three", {"effects": (), "effect_count": 0}),
        ("other-root", "the leaf is not in that tree", {"checkpoint": note((3, bytes(32)))}),
        (
            "not-published",
            "cosignatures alone",
            {"checkpoint": replace(GOOD.checkpoint, signatures=signatures[1::2])},
        ),
    ]


def _leaf(**changes: Any) -> Leaf:
    return replace(GOOD.leaf, **changes)


def _conts() -> list[tuple[str, str, dict[str, Any]]]:
    head, conts = WITH_CONTS.record[:RECORD_BYTES], bytearray(WITH_CONTS.record[RECORD_BYTES:])
    conts[LEAF_BYTE] ^= 1
    return [
        ("cont-changed", "the head has another hash", {"record": head + conts}),
        ("cont-missing", "the head names one", {"record": head}),
    ]


def _signed_by(*raft_ids: int) -> SignedReceipt:
    size, root = GOOD.checkpoint.text.split("\n")[1], GOOD.verify(GENESIS).checkpoint.root
    return replace(GOOD, checkpoint=note((int(size), root), raft_ids))


def _case(
    name: str, why: str, made: SignedReceipt, cosigners: frozenset[int] | None = None
) -> Json:
    return {
        "name": name,
        "why": why,
        "receipt": made.encode(),
        "valid": cosigners is not None,
        "cosigners": sorted(cosigners or ()),
    }
