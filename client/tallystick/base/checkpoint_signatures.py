"""Asks all nodes to sign one checkpoint, and verifies what they return."""

import asyncio

from tallystick.base.connection import Connection
from tallystick.errors import (
    ConnectionFailed,
    LedgerForked,
    ProtocolError,
    TallystickError,
)
from tallystick.transport.nodes import (
    GET_CHECKPOINT,
)
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_proto.v1 import ledger_pb2


async def collect_signatures(
    connection: Connection,
    note: Note,
    history: History,
    quorum: int | None,
    within_s: float,
    majority_after_s: float | None = None,
) -> Note:
    """Collects nodes' signatures on a checkpoint until it has `quorum` signatures."""
    note = history.without_strangers(note)
    endorsement = history.check(note)
    wanted = endorsement.node_count if quorum is None else quorum
    size = endorsement.checkpoint.size
    needed = wanted if majority_after_s is None else min(wanted, history.at(size).majority)
    request = ledger_pb2.GetCheckpointRequest(size=size)
    waiting = {
        asyncio.create_task(connection.reader.ask_node(address, GET_CHECKPOINT, request, within_s))
        for address in connection.pool.addresses
    }
    cosigners, cause = endorsement.cosigners, ""
    grace: TimeLeft | None = None
    try:
        while waiting and len(cosigners) < wanted:
            if grace is None and len(cosigners) >= needed:
                grace = TimeLeft(majority_after_s)
            done, waiting = await asyncio.wait(
                waiting,
                timeout=None if grace is None else grace.left_s,
                return_when=asyncio.FIRST_COMPLETED,
            )
            if not done:
                break
            for answered in done:
                try:
                    other, tree = read_checkpoint(answered.result(), history)
                except TallystickError as error:
                    cause = f" {error.details}"
                    continue
                if tree.size != size:
                    cause = " A node signed a different tree size than requested."
                elif other.text != note.text:
                    raise LedgerForked(note.encode(), other.encode())
                else:
                    note = checkpoints.merged([note, other])
            cosigners = history.check(note).cosigners
    finally:
        for task in waiting:
            task.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)
    if len(cosigners) < needed:
        raise ConnectionFailed(
            f"{len(cosigners)} of {endorsement.node_count} nodes signed the log, but {needed} "
            f"are required.{cause}",
            advice="Try again when more nodes are reachable, or require fewer signatures with "
            "`--quorum N` (`quorum` in the SDK).",
        )
    return note


def read_checkpoint(
    answer: ledger_pb2.GetCheckpointResponse, history: History
) -> tuple[Note, Checkpoint]:
    """Parses and verifies the checkpoint in a node's response.

    Raises:
        ProtocolError: Verification failed.
    """
    try:
        note = Note.parse(answer.note.decode())
        tree = history.check(note).checkpoint
        return history.without_strangers(note), tree
    except (ProofError, UnicodeDecodeError) as error:
        raise ProtocolError(f"A node's checkpoint failed verification: {error}.") from error
