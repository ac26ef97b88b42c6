"""Collects signed proofs of membership changes while the signers are still available.

Each MEMBERS and AUTHORITY record gets a receipt whose checkpoint is cosigned by a majority of the
*previous* voters (format.md section 19). Every node builds the proofs independently:

1. It creates the receipt from its own log, with the log tree as of the record's block.
2. It asks its peers to sign that same tree. A peer with the complete proof returns all of its
   signatures, so a node that was offline can get them from any remaining node.
3. Once a majority has signed, it stores the proof and moves on to the next change.

A removed node keeps running until a majority of the remaining voters has the proof of its removal
(`LeaderEligibility`, `MembershipChangeRows.proved_until`), because its signature may be
irreplaceable.

No peer is trusted: a signature counts only if it was made with the key of a voter at that time.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Final

import structlog
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import decode
from tallystick_node.admin import previous_keys
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import LASTING_ALARM_S, MEMBERS_CHECK_S, STEP_PAGE_BYTES
from tallystick_node.reading.proofs import NoSuchTreeError, NotReachedError, Proofs
from tallystick_node.reading.reads import Reads
from tallystick_node.storage import Store
from tallystick_node.storage.membership_changes import MembershipChange

_log = structlog.get_logger(__name__)

_NO_ACCOUNT: Final = bytes(ID_BYTES)


@dataclass(kw_only=True, eq=False)
class MembershipProofs:
    """Proves each membership change with signatures from the previous voters.

    The node's `directory` holds the members file, for users and restored nodes. `authorities`
    returns the trusted CA certificates as PEM. `ask` requests a signed checkpoint, given a peer and
    a tree size, and returns None on failure.
    """

    directory: Path
    genesis: Genesis
    authorities: Callable[[], bytes]
    store: Store
    reads: Reads
    proofs: Proofs
    membership: Callable[[], Membership]
    ask: Callable[[int, int], Awaitable[bytes | None]]
    _known: tuple[int, History] = field(init=False)

    def __post_init__(self) -> None:
        self._known = 0, History.from_genesis(self.genesis)

    async def run(self) -> None:
        """Proves new membership changes and updates the members file, until cancelled."""
        await self._forget_former_keys()
        is_new = bool(self.store.base and self.store.proved_changes)  # an install adds proofs
        while True:
            while (
                len(self.store.proved_changes) < len(self.store.steps) and await self.prove_next()
            ):
                is_new = True
            is_new = is_new and not await self._save()
            await asyncio.sleep(MEMBERS_CHECK_S)

    async def _save(self) -> bool:
        """Writes the members file, deletes former keys, and returns whether that worked."""
        text = self.file.encode().encode()
        try:
            await self.proofs.run(None, lambda: replace_file(self._path, text))
            await self._forget_former_keys()
        except OSError as error:
            _log.error("failed to write the members file", why=str(error))
            await asyncio.sleep(LASTING_ALARM_S)
            return False
        return True

    async def _forget_former_keys(self) -> None:
        proved = self.history.newest
        await self.proofs.run(
            None, lambda: previous_keys.delete_previous_keys(self.directory, proved)
        )

    async def prove_next(self) -> bool:
        """Tries to prove the oldest unproved change and returns whether it succeeded."""
        step, before = self.store.steps[len(self.store.proved_changes)], self.history.newest
        membership = replace(before, members={each: before.members[each] for each in before.voters})
        try:
            receipt = await self._build_receipt(step)
        except (NotReachedError, DamagedLogError) as error:
            _log.warning("failed to prove a membership change", why=str(error))
            return False
        own = checkpoints.without_strangers(receipt.checkpoint, self.genesis, membership)
        peers = self.membership().known
        answers = await asyncio.gather(*(self.ask(peer, step.size) for peer in peers))
        answers.append(self._restored_checkpoints.get(step.size))
        notes = [own, *filter(None, (self._read(each, own, membership) for each in answers))]
        notes += await self.proofs.run(
            None, lambda: self._sign_with_former_keys(receipt, membership)
        )
        merged = checkpoints.merged(notes)
        signers = self._signers(merged, membership)
        if len(signers) < membership.majority:
            return False
        receipt = receipt.with_checkpoint(merged)
        await self.proofs.run(None, lambda: self.store.write_proof(receipt.encode()))
        _log.info("membership change proved", size=step.size, cosigners=sorted(signers))
        return True

    async def signed_checkpoint(self, size: int) -> bytes:
        """Returns a signed checkpoint of `size` for a peer, or b"" if unavailable."""
        try:
            for step in self.store.proved_changes:
                if step.size == size:
                    return self._load_proof(step).checkpoint.encode().encode()
            for step in self.store.steps[len(self.store.proved_changes) :][:1]:
                if step.size == size:  # the peer may also have switched keys early
                    before, receipt = self.history.newest, await self._build_receipt(step)
                    sign = partial(self._sign_with_former_keys, receipt, before)
                    if notes := await self.proofs.run(None, sign):
                        return checkpoints.merged(notes).encode().encode()
            return (await self.proofs.checkpoint(size)).encode().encode()
        except (NotReachedError, NoSuchTreeError, DamagedLogError):
            return b""

    def page(self, behind: int) -> list[str]:
        """Returns a page of encoded proofs, skipping the first `behind`."""
        found: list[str] = []
        room = STEP_PAGE_BYTES
        for step in self.store.proved_changes[behind:]:
            text = self.store.read_proof(step) or ""
            room -= len(text)
            if room < 0 and found:
                break
            found.append(text)
        return found

    @property
    def file(self) -> MembersFile:
        """The members file, with every membership change that has a signed proof."""
        steps = tuple(map(self._load_proof, self.store.proved_changes))
        return MembersFile(self.genesis, steps, self.addresses, self.certificates)

    @property
    def addresses(self) -> dict[int, str]:
        """The addresses of the current members, by Raft id."""
        nodes = self.membership().members.values()
        return {node.raft_id: node.addresses for node in nodes if node.client_address}

    @property
    def certificates(self) -> tuple[bytes, ...]:
        """The DER certificates of the CAs that operators have approved."""
        history = self.history
        known = x509.load_pem_x509_certificates(self.authorities()) if history.authorities else []
        return history.named(each.public_bytes(Encoding.DER) for each in known)

    @property
    def _path(self) -> Path:
        return self.directory / file_name(self.genesis.ledger_id)

    @cached_property
    def _restored_checkpoints(self) -> dict[int, bytes]:
        """The signed checkpoints in a members file restored from a backup, by tree size."""
        if not self._path.exists():
            return {}
        try:
            steps = MembersFile.parse(self._path.read_text(encoding="utf-8")).steps
        except ValueError as error:
            _log.warning("the members file is damaged", path=str(self._path), why=str(error))
            return {}
        return {
            Checkpoint.parse(step.checkpoint.text).size: step.checkpoint.encode().encode()
            for step in steps
        }

    @property
    def history(self) -> History:
        """The membership history, up to the last proved change."""
        count, history = self._known
        for step in self.store.proved_changes[count:]:
            receipt = self._load_proof(step)
            size = receipt.leaf_index + 1
            history = history.after(decode(receipt.record), receipt.sequence, size)
            count += 1
        self._known = count, history
        return history

    def _sign_with_former_keys(self, receipt: SignedReceipt, membership: Membership) -> list[Note]:
        """Signs a receipt's checkpoint with those of this node's previous keys that `membership`
        lists.
        """
        tree = Checkpoint.parse(receipt.checkpoint.text)
        time_ns = self.store.tree_time_ns(tree.size) or receipt.timestamp_ns
        return [
            checkpoints.sign(self.genesis, node, (own, cosigner), (tree.size, tree.root), time_ns)
            for node, own, cosigner in previous_keys.load_previous_keys(self.directory, membership)
        ]

    def _load_proof(self, step: MembershipChange) -> SignedReceipt:
        return SignedReceipt.parse(self.store.read_proof(step) or "")

    async def _build_receipt(self, step: MembershipChange) -> SignedReceipt:
        found = await self.proofs.run(None, lambda: self.reads.find(step.sequence))
        if found is None:
            raise NotReachedError(f"record {step.sequence} has not been applied yet")
        return await self.proofs.receipt(found, step.sequence, _NO_ACCOUNT, size=step.size)

    def _read(self, answer: bytes | None, own: Note, membership: Membership) -> Note | None:
        """Returns a peer's checkpoint if it matches `own` and is validly signed, else None."""
        if not answer:
            return None
        try:
            note = Note.parse(answer.decode())
            note = checkpoints.without_strangers(note, self.genesis, membership)
            if note.text != own.text:
                raise LedgerError("the peer signed a checkpoint that differs from this node's")
            self._signers(note, membership)
        except (LedgerError, ValueError) as error:
            _log.warning("invalid peer signature on a membership change", why=str(error))
            return None
        return note

    def _signers(self, note: Note, membership: Membership) -> frozenset[int]:
        if not note.signatures:
            return frozenset()
        return checkpoints.check(note, self.genesis, membership).cosigners
