"""Labels: the unit and the names that make a receipt readable, signed by the nodes.

A receipt has only IDs. The receipt of a NAME or UNIT record would not prove what an ID stands for:
IDs derive from the signer's principal, which no receipt shows, and another principal can reuse an
envelope ID. So each node looks the IDs up and signs the result, as it signs a checkpoint.

A bundle travels as one more signature line of the receipt's checkpoint, which C2SP verifiers and
earlier releases ignore. Source: format.md section 17; ADR 0027.
"""

import hashlib
import json
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note, NoteSignature, to_base64

FORMAT: Final = "tallystick/labels/v1"
_NO_KEY_ID: Final = bytes(4)


@dataclass(frozen=True, slots=True)
class Labels:
    """What the IDs in a receipt stand for.

    Attributes:
        account: The account whose effects the receipt shows.
        unit: That account's unit.
        symbol: The unit's symbol.
        exponent: The unit's decimal places.
        model: The name of a charge's model, or None if it has none or it was not found.
        meters: The names of a charge's meters, by ID.
    """

    account: AccountId
    unit: UnitId
    symbol: str
    exponent: int
    model: str | None
    meters: dict[bytes, str]

    def text(self, receipt: SignedReceipt) -> str:
        """Returns the text that nodes sign. It also fixes which effects the receipt shows."""
        index = receipt.record_index.to_bytes(4, "little")
        effects = b"".join(effect.data for effect in receipt.effects)
        subject = hashlib.sha256(receipt.leaf.leaf_hash() + index + effects).digest()
        meters = {meter.hex(): name for meter, name in sorted(self.meters.items())}
        values = self.account.hex(), self.unit.hex(), self.symbol, self.exponent, self.model, meters
        return f"{FORMAT}\n{to_base64(subject)}\n{json.dumps(values)}\n"

    @classmethod
    def verify(
        cls, note: Note, receipt: SignedReceipt, history: History
    ) -> tuple[Self, frozenset[int]]:
        """Returns a verified receipt's labels, and the Raft ids of the voters that signed them.
        The caller must require a quorum.

        Raises:
            ProofError: They are malformed or for another receipt, or a signature is invalid.
        """
        try:
            account, unit, symbol, exponent, model, meters = parse_json(note.text.split("\n")[2])
            ids = AccountId(bytes.fromhex(account)), UnitId(bytes.fromhex(unit))
            names = {bytes.fromhex(meter): str(name) for meter, name in meters.items()}
            labels = cls(*ids, str(symbol), int(exponent), model and str(model), names)
        except (ValueError, LookupError, TypeError, AttributeError, OverflowError) as error:
            raise ProofError(f"invalid labels: {error}") from error
        if labels.text(receipt) != note.text or not 0 <= exponent <= limits.MAX_UNIT_EXPONENT:
            raise ProofError("the labels do not belong to this receipt")
        membership = history.at(checkpoints.Checkpoint.parse(receipt.checkpoint.text).size)
        voters = (membership.members[raft_id] for raft_id in sorted(membership.voters))
        keys = {checkpoints.cosigner_key(history.genesis, x): x.raft_id for x in voters}
        # A key that two nodes share counts once, as for checkpoints.
        return labels, frozenset({x.public_key: keys[x] for x in note.signers(keys)}.values())


@dataclass(frozen=True, slots=True)
class Bundle:
    """What a reader needs beside a receipt and the genesis. Nothing in it is verified.

    Attributes:
        labels: The signed `Labels`.
        payee_name: What the sender calls the payee. Nobody signs it.
        steps: The proofs of the ledger's membership changes, as in a members file.
    """

    labels: Note
    payee_name: str = ""
    steps: tuple[SignedReceipt, ...] = ()

    def attach(self, receipt: SignedReceipt) -> SignedReceipt:
        """Returns the receipt with this bundle, leaving out `steps` if they do not fit."""
        steps = [step.encode() for step in self.steps]
        content = {"labels": self.labels.encode(), "payee_name": self.payee_name, "steps": steps}
        line = NoteSignature(FORMAT, _NO_KEY_ID, json.dumps(content).encode())
        others = (each for each in receipt.checkpoint.signatures if each.name != FORMAT)
        note = Note(receipt.checkpoint.text, (*others, line))
        if steps and len(note.encode()) > limits.MAX_NOTE_CHARACTERS:
            return replace(self, steps=()).attach(receipt)
        return receipt.with_checkpoint(note)

    @classmethod
    def of(cls, receipt: SignedReceipt) -> Self | None:
        """Returns a receipt's bundle, or None. Raises `ProofError` if it is malformed."""
        line = next((x for x in receipt.checkpoint.signatures if x.name == FORMAT), None)
        if line is None:
            return None
        try:
            content = parse_json(line.blob.decode())
            steps = tuple(SignedReceipt.parse(step) for step in content["steps"])
            return cls(Note.parse(content["labels"]), str(content["payee_name"]), steps)
        except (LedgerError, ValueError, LookupError, TypeError, AttributeError) as error:
            raise ProofError(f"invalid labels: {error}") from error

    def history(self, known: History) -> History:
        """Returns the bundle's membership history if it extends `known`, and else `known`.

        Raises:
            ProofError: A membership change fails verification.
        """
        own = History.from_genesis(known.genesis).extended(self.steps)
        return own if own.continues(known) else known
