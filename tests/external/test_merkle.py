"""Both Merkle tree implementations against published RFC 6962 proofs."""

import base64
import json
import tarfile
from typing import Any, Final

import pytest
from tallystick_core import tree_verify_inclusion
from tests.external import data

from tallystick_ledger.errors import ProofError
from tallystick_ledger.proofs import merkle

ARCHIVE: Final = data.path("vectors/merkle-rfc6962/testdata.tar.gz")


def archive_cases(directory: str) -> list[Any]:
    cases = []
    with tarfile.open(ARCHIVE) as archive:
        for member in archive:
            if member.name.startswith(f"testdata/{directory}/") and member.isfile():
                content = archive.extractfile(member)
                assert content is not None
                name = member.name.removeprefix(f"testdata/{directory}/")
                cases.append(pytest.param(json.load(content), id=name.removesuffix(".json")))
    return cases


def _decoded(values: list[str] | None) -> list[bytes]:
    return [base64.b64decode(value) for value in values or []]


def test_vector_archive_has_all_cases() -> None:
    assert (len(archive_cases("inclusion")), len(archive_cases("consistency"))) == (98, 98)


@pytest.mark.parametrize("case", archive_cases("inclusion"))
def test_inclusion_verification_matches_published_vectors(case: dict[str, Any]) -> None:
    value, root = _decoded([case["leafHash"], case["root"]])

    def check() -> None:
        merkle.verify_inclusion(
            value, case["leafIdx"], case["treeSize"], _decoded(case["proof"]), root
        )

    if case["wantErr"]:
        with pytest.raises(ProofError):
            check()
    else:
        check()


# The two roots in this case are 12-byte strings, but our roots must have 32 bytes.
STRICTER_CASE: Final = "don't care 2"


@pytest.mark.parametrize("case", archive_cases("consistency"))
def test_consistency_verification_matches_published_vectors(case: dict[str, Any]) -> None:
    old_root, new_root = _decoded([case["root1"], case["root2"]])

    def check() -> None:
        merkle.verify_consistency(
            case["size1"], old_root, case["size2"], new_root, _decoded(case["proof"])
        )

    if case["wantErr"] or old_root == STRICTER_CASE.encode():
        with pytest.raises(ProofError):
            check()
    else:
        check()


@pytest.mark.parametrize("case", archive_cases("inclusion"))
def test_native_inclusion_verification_matches_published_vectors(case: dict[str, Any]) -> None:
    leaf_hash, root = base64.b64decode(case["leafHash"]), base64.b64decode(case["root"])
    steps = [base64.b64decode(step) for step in case["proof"] or []]
    if any(len(step) != 32 for step in steps):
        assert case["wantErr"]  # our packed paths cannot encode a hash of another length
        return
    path = b"".join(steps)
    try:
        holds = tree_verify_inclusion(leaf_hash, case["leafIdx"], case["treeSize"], path, root)
    except ValueError:
        holds = False  # not valid hashes
    assert holds is not case["wantErr"]
