"""Proofs that a node and an operator are the same provider.

The ledger records nodes and operators separately. In a proof, the node's ledger key and the
operator key each sign the other, so nobody can tie a rival's operator to its own node, or its own
operator to a rival's node. Proofs therefore travel unprotected: in requests, bundles and join
files, and from there into `providers.json` next to each provider's profile.
"""

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from tallystick.texts.text_files import locked, read_json, write_text
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import (
    PrincipalId,
    PublicKey,
    joined_operator_principal,
    operator_principal,
)
from tallystick_ledger.signing.keys import SigningKey, is_valid_signature

FILE_NAME: Final = "providers.json"
_CONTEXT: Final = b"tallystick/provider/v1"
_TEXT: Final = re.compile(r"([1-9][0-9]{0,4})((?::[0-9a-f]{64}){2}(?::[0-9a-f]{128}){2})")


@dataclass(frozen=True, slots=True)
class ProviderProof:
    """Two keys that have signed each other. Also check that `ledger_key` is that node's key."""

    raft_id: int
    ledger_key: PublicKey
    operator_key: PublicKey
    node_signature: bytes
    operator_signature: bytes

    @classmethod
    def sign(cls, raft_id: int, node: SigningKey, operator: SigningKey) -> Self:
        message = _message(raft_id, node.public_key, operator.public_key)
        keys = node.public_key, operator.public_key
        return cls(raft_id, *keys, node.sign(message), operator.sign(message))

    @property
    def text(self) -> str:
        parts = self.ledger_key, self.operator_key, self.node_signature, self.operator_signature
        return ":".join((str(self.raft_id), *(each.hex() for each in parts)))

    @property
    def is_signed(self) -> bool:
        message = _message(self.raft_id, self.ledger_key, self.operator_key)
        is_by_node = is_valid_signature(self.ledger_key, message, self.node_signature)
        return is_by_node and is_valid_signature(
            self.operator_key, message, self.operator_signature
        )

    def operator(self, genesis: Genesis) -> PrincipalId:
        """Returns the operator whose first key this proof names."""
        if self.operator_key in genesis.operators:
            position = [*genesis.operators].index(self.operator_key)
            return operator_principal(genesis.ledger_id, position)
        return joined_operator_principal(genesis.ledger_id, self.operator_key)


def parse_proofs(texts: Iterable[object]) -> list[ProviderProof]:
    """Returns the proofs that both keys have signed. A missing proof only causes a question."""
    found = []
    for match in filter(None, map(_TEXT.fullmatch, dict.fromkeys(map(str, texts)))):
        node, operator, *signatures = map(bytes.fromhex, match[2].split(":")[1:])
        found.append(
            ProviderProof(int(match[1]), PublicKey(node), PublicKey(operator), *signatures)
        )
    return [each for each in found if each.is_signed]


def read_proofs(directory: Path) -> list[ProviderProof]:
    """Returns a profile's proofs, or raises `ConfigurationError` if the file is not JSON."""
    path = directory / FILE_NAME
    content = read_json(path) if path.exists() else []
    return parse_proofs(content if isinstance(content, list) else [])


def save_proofs(directory: Path, proofs: Iterable[ProviderProof]) -> None:
    """Adds proofs to those of a profile, or raises `OSError`."""
    if new := [*proofs]:
        with locked(directory / FILE_NAME):
            write_text(directory / FILE_NAME, encode_proofs([*read_proofs(directory), *new]))


def encode_proofs(proofs: Iterable[ProviderProof]) -> str:
    return json.dumps([*dict.fromkeys(each.text for each in proofs)], indent=1) + "\n"


def _message(raft_id: int, ledger_key: bytes, operator_key: bytes) -> bytes:
    return _CONTEXT + raft_id.to_bytes(4, "little") + ledger_key + operator_key
