"""Runs the execution vectors in tests/vectors on both engines and through input validation."""

from typing import Final

import pytest
import tallystick_core
from tests.differential.book import MakeEngine
from tests.differential.vector_files import DIRECTORY, load
from tests.vectors import execution_cases, execution_story

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import validation
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import SequenceNumber, TimestampNs
from tallystick_ledger.records import Kind

SIGNED_FILES: Final = (
    "execution.json",
    "execution_third.json",
    "execution_fourth.json",
    "execution_fifth.json",
)
FILES: Final = (*SIGNED_FILES, "execution_random.json")
# The number of leading blocks that each release shipped, with the log root and state digest after
# them. These never change: the files are regenerated, but existing ledgers are not.
RELEASED: Final = (
    (
        "execution.json",
        262,
        "91171f1b913a26c13a7865b86f4f3703bb577c23cdfec97d8fabf57c6a7a937e",
        "4a829bbdaa35b94c533bf0b79fb83aecfa96ace4275a48959a064b6ac64243f2",
    ),
    (
        "execution.json",
        268,
        "c90435e5535c78c0ffcffafebc446054cb3465939998ae6b3a9d45ced04f932e",
        "6140b543e662789fa17181ed1cfd91b2e5f12fcbb72093e3931d241352405eb9",
    ),
    (
        "execution_random.json",
        16,
        "28abe2fc7299410521b3f4c7633ea33859f255234092fbe86357d7de8fe3f53b",
        "9a22e0516a0d94c270d8768d3f442c49e931ffdf4e9b59f442dc52d6a703f980",
    ),
    # Version 3. `test_frozen_rules.py` shows that these depend on each of its changes.
    (
        "execution.json",
        366,
        "d072b6edf3d42c8d22f802c0ae11ccf6d758b52be3a5b90f48f813a1edd6f5ad",
        "db0955c026a46cc85d070935ab850c8231f23a464d9d127c46031cb79911d0f6",
    ),
    (
        "execution_third.json",
        50,
        "e761e03c584b5b19ce0c77ae57136b143427592052d793e343f50dfa6cb7b680",
        "13e7e6d36de6ad37080c61696d9cd49af53ddcb526f081d94bba764135901d7f",
    ),
    # Version 4.
    (
        "execution_fourth.json",
        36,
        "36ddaf985ca0edbf59c9bf789586526ae900867c870ccb7dc4d1e9c3b9b0597d",
        "050cf19b3e33ac36e9b813f677918fac3f0e42c3cf1a8f0ce111113e61650638",
    ),
)


@pytest.mark.thorough
def test_vector_files_match_generator_output() -> None:
    for name, text in execution_cases.render().items():
        written = (DIRECTORY / name).read_text(encoding="utf-8")
        assert written == text, f"{name} is old: python -m tests.vectors.execution_cases"


@pytest.mark.parametrize(("name", "count", "tree_root", "state_digest"), RELEASED)
def test_released_vector_roots_and_digests_are_unchanged(
    name: str, count: int, tree_root: str, state_digest: str
) -> None:
    """The root covers all results and effects. The tests below compare both engines to them."""
    last = load(name)["blocks"][count - 1]
    assert (last["tree_root"], last["state_digest"]) == (tree_root, state_digest)


@pytest.mark.parametrize("name", FILES)
def test_both_engines_match_vectors(name: str, engine: MakeEngine) -> None:
    content = load(name)
    ledger = engine(bytes.fromhex(content["genesis"]))
    for block in content["blocks"]:
        outcome = ledger.apply(bytes.fromhex(block["data"]))
        assert outcome.results.hex() == "".join(block["results"]), block["note"]
        assert outcome.effects.hex() == "".join(block["effects"]), block["note"]
        assert list(outcome.effect_counts) == block["effect_counts"], block["note"]
        assert [item.hex() for item in outcome.leaf_hashes] == block["leaf_hashes"]
        assert ledger.position()[2] == block["tree_size"]
        assert ledger.tree_root().hex() == block["tree_root"]
        assert ledger.digest().hex() == block["state_digest"], block["note"]


@pytest.mark.thorough
@pytest.mark.parametrize("name", SIGNED_FILES)
def test_every_vector_block_passes_validation(name: str) -> None:
    content = load(name)
    genesis = Genesis.decode(bytes.fromhex(content["genesis"]))
    next_sequence, min_timestamp_ns = SequenceNumber(1), TimestampNs(0)
    rules = {
        "rules_version": genesis.rules_version,
        "operators": genesis.operators,
        "operator_quorum": genesis.operator_quorum,
    }
    for block in content["blocks"]:
        data = bytes.fromhex(block["data"])
        fast = tallystick_core.check_block(
            data,
            ledger_id=genesis.ledger_id,
            max_lifetime_ns=genesis.max_lifetime_ns,
            next_sequence=next_sequence,
            min_timestamp_ns=min_timestamp_ns,
            seed=bytes(32),
            threads=1,
            **rules,
        )
        assert fast.code == 0, (block["note"], fast.detail)
        checked = validation.check_block(
            data,
            ledger_id=genesis.ledger_id,
            max_lifetime_ns=genesis.max_lifetime_ns,
            next_sequence=next_sequence,
            min_timestamp_ns=min_timestamp_ns,
            **rules,
        )
        rules["rules_version"] = checked.header.rules_version
        next_sequence = checked.header.next_sequence
        min_timestamp_ns = checked.header.min_next_timestamp_ns


def test_vectors_cover_every_result_code_and_record_kind() -> None:
    content = {"blocks": [block for name in SIGNED_FILES for block in load(name)["blocks"]]}
    assert execution_story.uncovered(content) == set()
    done = set()
    for block in content["blocks"]:
        data, index, at = bytes.fromhex(block["data"]), 0, 64
        while at < len(data):
            count = int.from_bytes(data[at + 12 : at + 16], "little")
            for start in range(at + 256, at + 256 + 128 * count, 128):
                if block["codes"][index] == Code.OK.name:
                    done.add(int.from_bytes(data[start : start + 2], "little"))
                index += 1
            at += 256 + 128 * count
    assert done == set(Kind)
