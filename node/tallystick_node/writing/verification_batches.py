"""Chooses the queued messages whose signatures are verified together."""

from tallystick_node.fair_queue import ConnectionTable, FairQueue, Reputation
from tallystick_node.limits import MAX_VERIFY_BATCH_BYTES, NEW_CONNECTION_BATCH_BYTES
from tallystick_node.writing.submission import Submission


def next_batch(
    waiting: FairQueue[Submission], connections: ConnectionTable
) -> tuple[Reputation, list[Submission]]:
    """Returns the next messages to verify together, all from connections with the same record
    of valid or invalid signatures.

    Small messages from new connections share a batch. A large one, or any message from a
    suspect connection, is verified alone.
    """
    reputation, batch = Reputation.KNOWN, list[Submission]()
    room = MAX_VERIFY_BATCH_BYTES
    while (next_item := waiting.pop_fitting(room)) is not None:
        party, submission = next_item
        if submission.abandoned:
            submission.reply.cancel()
            continue
        size = len(submission.message)
        its = connections.reputation(submission.connection)
        alone = its in (Reputation.SUSPECT, Reputation.BARRED) or (
            its is Reputation.NEW and size > NEW_CONNECTION_BATCH_BYTES
        )
        if batch and (its is not reputation or alone):
            waiting.push_back(party, submission, size)
            break
        reputation = its
        batch.append(submission)
        room = 0 if alone else room - size
    return reputation, batch
