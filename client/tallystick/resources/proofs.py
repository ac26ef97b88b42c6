"""Signed receipts and checkpoints: `client.proofs`.

A checkpoint commits to the whole log at one size. Each node signs it from its own copy, so a
checkpoint with every node's signature rules out a different history unless all nodes collude.
`quorum` is the number of signatures required. The client verifies what it returns, and anyone can
verify it offline with `tallystick_ledger.proofs.receipts`.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing, suppress
from typing import Final, NoReturn

import grpc

from tallystick import limits
from tallystick.base.checkpoint_signatures import collect_signatures, read_checkpoint
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    ConnectionFailed,
    InvalidArgument,
    LedgerForked,
    LedgerRestored,
    ProtocolError,
    TallystickError,
)
from tallystick.keys.keyfile import Signer
from tallystick.reading.restore_decisions import DecisionVerifier
from tallystick.resources.base import Resource
from tallystick.texts.members_files import listed_authorities
from tallystick.transport.nodes import (
    GET_BLOCKS,
    GET_CHECKPOINT,
    GET_EPOCH_SIGNATURE,
    GET_LABELS,
    GET_MEMBERS,
    GET_RECEIPT,
    REPORT_BACKUP,
)
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import AccountId, SequenceNumber
from tallystick_ledger.limits import HASH_BYTES, ID_BYTES
from tallystick_ledger.proofs import checkpoints, merkle
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.consistency import ConsistencyProof
from tallystick_ledger.proofs.labels import Bundle, Labels
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2, monitoring_pb2

_ALL_STEPS: Final = (1 << 32) - 1


class Proofs(Resource):
    """Fetches and verifies proofs that third parties can check offline.

    Requires the genesis, which lists the nodes' keys.
    """

    async def receipt(
        self,
        account: AccountId | str,
        sequence: SequenceNumber | int,
        *,
        quorum: int | None = None,
        majority_after_s: float | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> SignedReceipt | None:
        """Returns a signed receipt that proves one record to a third party.

        Save it as text with `receipt.encode()`.

        Args:
            account: An account whose history contains the record. The effects on it are proved too.
            sequence: The record's sequence number.
            quorum: The number of node signatures required. Defaults to all members at that time.
            majority_after_s: Once a majority has signed, how long to wait for `quorum` signatures
                before returning the receipt with fewer. By default, fewer are an error.
            signer: A key of the account's owner, or an AUDIT key.
            deadline_s: Timeout in seconds.

        Returns:
            The receipt, or None if the record is not in the history or the key cannot read it.

        Raises:
            ConnectionFailed: No node responded, or fewer than `quorum` signed.
            LedgerForked: Two nodes signed different histories.
            AccessDenied: The key is not allowed to read accounts.
            ProtocolError: A node's response failed verification.
            ConfigurationError: The client was not given the genesis.
        """
        account = self._ids.account(account)
        self._known_genesis()
        if len(account) != ID_BYTES or not 0 < sequence < 1 << 64:
            raise InvalidArgument(
                "Expected a 16-byte account ID and a sequence number from 1 to 2**64 - 1."
            )
        request = ledger_pb2.GetReceiptRequest(account=account, sequence=sequence)
        answer = await self._connection.call(GET_RECEIPT, request, signer, deadline_s)
        if not answer.receipt:
            return None
        try:
            receipt = SignedReceipt.parse(answer.receipt.decode())
            history = await self._connection.members.refresh()
            history.verify(receipt)
        except (ProofError, UnicodeDecodeError) as error:
            raise ProtocolError(f"A node's receipt failed verification: {error}.") from error
        if receipt.sequence != sequence:
            raise ProtocolError(
                f"A node returned the receipt of a different record, {receipt.sequence}."
            )
        within_s = self._connection.read_timeout_s(deadline_s)
        note = await collect_signatures(
            self._connection, receipt.checkpoint, history, quorum, within_s, majority_after_s
        )
        return receipt.with_checkpoint(note)

    async def labeled(
        self,
        receipt: SignedReceipt,
        account: AccountId | str,
        *,
        payee_name: str = "",
        quorum: int | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> SignedReceipt:
        """Returns a receipt with its unit, model and meter names, signed by the nodes.

        Args:
            receipt: A result of `receipt`.
            account: The account that it was requested for.
            payee_name: What to call the payee. `tallystick verify` marks it as not proved.
            quorum: The number of node signatures required. Defaults to all members at that time.
            signer: A key of the account's owner, or an AUDIT key.
            deadline_s: Timeout in seconds.

        Raises:
            ConnectionFailed: Fewer than `quorum` nodes signed the same labels. The receipt is
                valid without them.
            ConfigurationError: The client was not given the genesis.
        """
        self._known_genesis()
        connection, account = self._connection, self._ids.account(account)
        history, within_s = connection.members.history, connection.read_timeout_s(deadline_s)
        needed = quorum or history.check(receipt.checkpoint).node_count
        request = ledger_pb2.GetLabelsRequest(account=account, sequence=receipt.sequence)
        key, cause = connection.signers.key_to_read(signer), ""
        notes: dict[str, dict[int, Note]] = {}  # by text and signer
        asked = [
            asyncio.create_task(
                connection.reader.ask_node(each, GET_LABELS, request, within_s, key)
            )
            for each in connection.pool.addresses
        ]
        try:
            for answered in asyncio.as_completed(asked):
                try:
                    note = Note.parse((await answered).note.decode())
                    note = Note(note.text, note.signatures[:1])
                    _, signers = Labels.verify(note, receipt, history)
                except (TallystickError, ProofError, UnicodeDecodeError) as error:
                    cause = f" {getattr(error, 'details', error)}"
                    continue
                agreeing = notes.setdefault(note.text, {})
                agreeing.update(dict.fromkeys(signers, note))
                if len(agreeing) >= needed:
                    note = checkpoints.merged(agreeing.values())
                    return Bundle(note, payee_name, connection.members.file.steps).attach(receipt)
        finally:
            for task in asked:
                task.cancel()
            await asyncio.gather(*asked, return_exceptions=True)
        raise ConnectionFailed(
            f"Fewer than {needed} nodes signed the receipt's unit and names.{cause}",
            advice="Try again later.",
        )

    async def checkpoint(
        self,
        *,
        since: Note | None = None,
        quorum: int | None = None,
        deadline_s: float | None = None,
    ) -> Note:
        """Returns the ledger's latest checkpoint, signed by the nodes.

        Save it as text with `note.encode()`, and pass it as `since` next time to prove that the log
        is append-only.

        Args:
            since: An earlier checkpoint that the log must extend.
            quorum: The number of node signatures required. Defaults to all members at that time.
            deadline_s: Timeout in seconds.

        Raises:
            ConnectionFailed: No node responded, or fewer than `quorum` signed.
            LedgerForked: Two nodes signed different histories, or one contradicts `since`.
            LedgerRestored: A restore from backup discarded records that `since` covers.
            ProtocolError: A node's response failed verification.
            ConfigurationError: The client was not given the genesis.
            InvalidArgument: `since` is not signed by a node of this ledger.
        """
        self._known_genesis()
        within_s = self._connection.read_timeout_s(deadline_s)
        history = await self._connection.members.refresh()
        old = None if since is None else _verify_note(since, history)
        request = ledger_pb2.GetCheckpointRequest(old_size=0 if old is None else old.size)
        answer = await self._connection.reader.call(GET_CHECKPOINT, request, None, within_s)
        note, new = read_checkpoint(answer, history)
        if since is not None and old is not None and not _extends(new, old, answer.consistency):
            if answer.restorations:
                await self._raise_if_restored(since, old, answer, within_s)
            await self._raise_fork(since, old, within_s)
        return await collect_signatures(self._connection, note, history, quorum, within_s)

    async def consistency(
        self,
        old_size: int,
        size: int | None = None,
        *,
        quorum: int | None = None,
        deadline_s: float | None = None,
    ) -> ConsistencyProof:
        """Returns a proof with which a third party can compare receipts or checkpoints offline.

        Save it as text with `proof.encode()`, for `tallystick verify --consistency`.

        Args:
            old_size: The log size in the earlier checkpoint.
            size: The log size in the later checkpoint. Defaults to the latest.
            quorum: The number of node signatures required. Defaults to all members at that time.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: The log is shorter, or has never had `size` envelopes.
            ConnectionFailed: No node responded, or fewer than `quorum` signed.
            LedgerForked: Two nodes signed different histories.
            ProtocolError: A node's checkpoint failed verification.
            ConfigurationError: The client was not given the genesis.
        """
        latest = Checkpoint.parse((await self.checkpoint(quorum=1, deadline_s=deadline_s)).text)
        size = latest.size if size is None else size
        if not 0 < old_size <= size <= latest.size:
            raise InvalidArgument(
                f"Invalid log sizes: {old_size} and {size}. The log has {latest.size} envelopes."
            )
        history = self._connection.members.history
        within_s = self._connection.read_timeout_s(deadline_s)
        request = ledger_pb2.GetCheckpointRequest(size=size, old_size=old_size)
        try:
            answer = await self._connection.reader.call(GET_CHECKPOINT, request, None, within_s)
        except ProtocolError as error:
            if grpc.StatusCode.INVALID_ARGUMENT.name not in error.details:
                raise
            raise InvalidArgument(f"Invalid log size: no block ends at {size}.") from error
        note = await collect_signatures(
            self._connection, read_checkpoint(answer, history)[0], history, quorum, within_s
        )
        return ConsistencyProof(old_size, _hashes(answer.consistency), note)

    async def restorations(
        self, *, quorum: int = 1, deadline_s: float | None = None
    ) -> tuple[Note, ...]:
        """Returns the operators' signed decisions to restore the ledger from a backup.

        Args:
            quorum: How many nodes must return the same decisions. A single node could omit some.
            deadline_s: Timeout in seconds for each node.

        Returns:
            The signed decisions, oldest first. Empty if the ledger was never restored.

        Raises:
            ConnectionFailed: Fewer than `quorum` nodes agree.
            ConfigurationError: The client was not given the genesis.
        """
        ledger_id = self._known_genesis().ledger_id
        shown = Counter[bytes]()
        async with aclosing(self._query_all_nodes(0, deadline_s)) as answers:
            async for answer in answers:
                with suppress(ProtocolError, ConnectionFailed):
                    notes = await self._connection.decisions.verify(answer.restorations)
                    epoch = restore.lineage(ledger_id, notes)
                    shown[epoch] += 1
                    if shown[epoch] >= quorum:
                        return notes
        most = max(shown.values(), default=0)
        raise ConnectionFailed(
            f"Only {most} nodes agree on whether the ledger was restored, but {quorum} are "
            "required."
        )

    async def node_restorations(
        self, endpoint: str, *, deadline_s: float = 5.0
    ) -> tuple[Note, ...]:
        """Returns the restore decisions of one node, verified if the client has the genesis.

        Args:
            endpoint: The node to query, from `client.endpoints`.
            deadline_s: Timeout in seconds.

        Raises:
            ConnectionFailed: The node did not respond, or its log is empty.
            ProtocolError: A decision is invalid.
        """
        connection, request = self._connection, ledger_pb2.GetCheckpointRequest()
        answer = await connection.reader.ask_node(endpoint, GET_CHECKPOINT, request, deadline_s)
        if connection.genesis is not None:
            # A new verifier, so that one node's decisions cannot invalidate another's.
            return await DecisionVerifier(connection.members).verify(answer.restorations)
        try:
            notes = restore.parse_all(answer.restorations.decode())
            for note in notes:
                Restoration.parse(note.text)
        except ValueError as error:
            raise ProtocolError(f"A node returned an invalid restore decision: {error}.") from error
        return notes

    async def members(self, *, deadline_s: float | None = None) -> MembersFile:
        """Returns the members file that proves the ledger's membership history.

        With this file and the genesis, receipts and checkpoints can be verified offline even after
        membership changes. Save it as text with `file.encode()`.

        Args:
            deadline_s: Timeout in seconds.

        Raises:
            ConnectionFailed: No node responded.
            ConfigurationError: The client was not given the genesis.
        """
        self._known_genesis()
        within_s = self._connection.read_timeout_s(deadline_s)
        request = ledger_pb2.GetMembersRequest(behind=_ALL_STEPS)
        with suppress(AccessDenied):  # only a faulty node denies access
            await self._connection.reader.call(GET_MEMBERS, request, None, within_s)
        await self._connection.members.refresh()
        return self._connection.members.file

    async def authorities(self, *, deadline_s: float | None = None) -> bytes | None:
        """Returns the certificates of the CAs that certify the ledger's nodes now, as PEM.

        These are the CAs that the ledger lists. Until it has listed the configured CA and a second
        one, they include the configured CAs. If no node responds, the result is what the client
        last knew.

        Args:
            deadline_s: Timeout in seconds.

        Returns:
            The certificates, or None if the client does not use TLS.
        """
        connection = self._connection
        if connection.genesis is None or connection.pool.tls is None:
            return connection.pool.tls
        with suppress(ConnectionFailed):
            await self.members(deadline_s=deadline_s)
        return listed_authorities(connection.pool.tls, connection.members.history)

    async def notes(
        self, size: int, *, endpoints: Collection[str] = (), deadline_s: float | None = None
    ) -> AsyncGenerator[Note, None]:
        """Yields each node's signed checkpoint for a given log size, without verifying it. Used for
        backups.

        Args:
            size: The tree size in envelopes, which must be at a block boundary.
            endpoints: The nodes to query. Defaults to all.
            deadline_s: Timeout in seconds for each node.
        """
        async with aclosing(self._query_all_nodes(size, deadline_s, endpoints)) as answers:
            async for answer in answers:
                with suppress(ProofError, UnicodeDecodeError):
                    yield Note.parse(answer.note.decode())

    async def _query_all_nodes(
        self, size: int, deadline_s: float | None, endpoints: Collection[str] = ()
    ) -> AsyncGenerator[ledger_pb2.GetCheckpointResponse, None]:
        """Requests a checkpoint from all nodes, and yields responses as they arrive.

        A `size` of 0 requests the latest checkpoint.
        """
        request, reader = ledger_pb2.GetCheckpointRequest(size=size), self._connection.reader
        within_s = self._connection.read_timeout_s(deadline_s)
        asked = [
            asyncio.create_task(reader.ask_node(address, GET_CHECKPOINT, request, within_s))
            for address in endpoints or self._connection.pool.addresses
        ]
        try:
            for answered in asyncio.as_completed(asked):
                with suppress(TallystickError):
                    yield await answered
        finally:
            for task in asked:
                task.cancel()
            await asyncio.gather(*asked, return_exceptions=True)

    async def blocks(
        self,
        sequence: int,
        *,
        endpoint: str | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[tuple[bytes, bytes]]:
        """Returns a batch of the log's raw blocks, without verifying them. Used for backups.

        Args:
            sequence: The first block's first sequence number: 1, or the one after the previous
                batch.
            endpoint: The node to query, from `client.endpoints`. Defaults to any node.
            signer: An AUDIT key that signs the request.
            deadline_s: Timeout in seconds.

        Returns:
            Each block with its results (`LogBlock` in ledger.proto). Empty at the end of the log.

        Raises:
            AccessDenied: The key is not an AUDIT key.
            ConnectionFailed, ProtocolError: The read failed.
        """
        request = ledger_pb2.GetBlocksRequest(first_sequence=sequence)
        key = self._connection.signers.key_to_read(signer)
        within_s, reader = self._connection.read_timeout_s(deadline_s), self._connection.reader
        # A page can have two full blocks, which outlast the default timeout on a thin link.
        transfer_s = limits.MAX_TRANSFER_S if deadline_s is None else 0.0
        if endpoint is None:
            answer = await reader.call(GET_BLOCKS, request, key, within_s, transfer_s)
        else:
            answer = await reader.ask_node(endpoint, GET_BLOCKS, request, within_s, key, transfer_s)
        return [(each.block, each.applied) for each in answer.blocks]

    async def epoch_signature(
        self,
        number: int,
        *,
        endpoint: str,
        signer: Signer | SigningKey | None = None,
        deadline_s: float = 5.0,
    ) -> tuple[bytes, int]:
        """Returns a node's unverified note for an epoch of the archive. Used for backups.

        Args:
            number: The epoch's number.
            endpoint: The node to query, from `client.endpoints`.
            signer: An AUDIT key that signs the request.
            deadline_s: Timeout in seconds.

        Returns:
            The note, which is empty if the node has not verified that epoch, and the number of the
            last epoch that it has verified.

        Raises:
            AccessDenied: The key is not an AUDIT key.
            ConnectionFailed, ProtocolError: The read failed.
        """
        request = ledger_pb2.GetEpochSignatureRequest(number=number)
        key, reader = self._connection.signers.key_to_read(signer), self._connection.reader
        answer = await reader.ask_once(endpoint, GET_EPOCH_SIGNATURE, request, key, deadline_s)
        return answer.signed, answer.verified

    async def report_backup(
        self,
        *,
        skip: Collection[str] = (),
        signer: Signer | SigningKey | None = None,
        deadline_s: float = 5.0,
    ) -> int:
        """Tells all nodes that a backup has just been completed, so that they can report its age.

        Nothing is added to the ledger. Nodes that fail or do not support reports are skipped.

        Args:
            skip: Endpoints to leave out, because the backup is not of their log.
            signer: An AUDIT key that signs the requests.
            deadline_s: Timeout in seconds.

        Returns:
            The number of endpoints that recorded the backup.
        """

        async def report(address: str) -> bool:
            with suppress(TallystickError):
                key = self._connection.signers.key_to_read(signer)
                request, reader = monitoring_pb2.ReportBackupRequest(), self._connection.reader
                await reader.ask_once(address, REPORT_BACKUP, request, key, deadline_s)
                return True
            return False

        addresses = (each for each in self._connection.pool.addresses if each not in skip)
        return sum(await asyncio.gather(*map(report, addresses)))

    async def _raise_if_restored(
        self,
        since: Note,
        old: Checkpoint,
        answer: ledger_pb2.GetCheckpointResponse,
        within_s: float,
    ) -> None:
        """Raises LedgerRestored if a signed restore decision explains why two checkpoints are
        inconsistent.

        The current log must extend the point that the operators restored to.
        """
        genesis, history = self._known_genesis(), self._connection.members.history
        note, new = read_checkpoint(answer, history)
        notes = await self._connection.decisions.verify(answer.restorations)
        restorations = [Restoration.parse(each.text) for each in notes]
        at_s = checkpoints.signed_at_s(since, genesis, history.at(old.size))
        found = restore.explains(restorations, old.size, at_s)
        if found is None:
            return
        left = Checkpoint(old.origin, found.size, found.root)
        request = ledger_pb2.GetCheckpointRequest(size=new.size, old_size=found.size)
        proof = await self._connection.reader.call(GET_CHECKPOINT, request, None, within_s)
        if _extends(new, left, proof.consistency):
            raise LedgerRestored(
                since.encode(),
                note.encode(),
                last_sequence=found.last_sequence,
                lost=old.size - found.size,
                decisions=restore.encode_all(notes),
            )

    async def _raise_fork(self, since: Note, old: Checkpoint, within_s: float) -> NoReturn:
        """Raises LedgerForked if the checkpoints prove that the log has forked, or else
        ProtocolError.
        """
        request = ledger_pb2.GetCheckpointRequest(size=old.size)
        answer = await self._connection.reader.call(GET_CHECKPOINT, request, None, within_s)
        note, tree = read_checkpoint(answer, self._connection.members.history)
        if tree.size == old.size and tree.root != old.root:
            raise LedgerForked(since.encode(), note.encode())
        raise ProtocolError(
            "A node returned an invalid consistency proof for the earlier checkpoint."
        )

    def _known_genesis(self) -> Genesis:
        if self._connection.genesis is None:
            raise ConfigurationError(
                "The client has only the ledger ID, but needs the genesis, which lists the "
                "nodes' keys.",
                advice="Pass the genesis to the client, or set its path in the profile.",
            )
        return self._connection.genesis


def _verify_note(note: Note, history: History) -> Checkpoint:
    try:
        return history.check(note).checkpoint
    except ProofError as error:
        raise InvalidArgument(f"The earlier checkpoint failed verification: {error}.") from error


def _hashes(proof: bytes) -> tuple[bytes, ...]:
    return tuple(proof[at : at + HASH_BYTES] for at in range(0, len(proof), HASH_BYTES))


def _extends(new: Checkpoint, old: Checkpoint, proof: bytes) -> bool:
    if not old.size:
        return True  # every tree extends the empty tree
    try:
        merkle.verify_consistency(old.size, old.root, new.size, new.root, _hashes(proof))
    except ProofError:
        return False
    return True
