"""Finds the old epochs whose damage would keep a replay from reading a cited record."""

from contextlib import suppress

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.audit.replay import AuditError
from tallystick_node.applying.cited_payments import cited_before, read_first_cited_block
from tallystick_node.epochs.excerpts import read_citation
from tallystick_node.epochs.table_file import DamagedFileError


def epochs_with_damaged_citations(backup: Backup, start: int) -> set[int]:
    """Returns the epochs up to `start` in which a record that a later block cites is unreadable.

    It reads no other old log. A record that an excerpt has counts as readable. The suppressed
    errors mean damage in the later blocks themselves, which ends the search. The caller looks for
    that damage separately.
    """
    chain, damaged = backup.epochs, set[int]()
    if not start:
        return damaged
    first_replayed = chain.summary(start).next_sequence
    with suppress(BackupError, AuditError, ValueError), backup.blocks(start) as blocks:
        for block in blocks:
            # Sequence numbers start at 1, so a citation of 0 names no record.
            unread = [each for each in cited_before(block, first_replayed) if each > 0]
            while unread:
                try:
                    done = {*read_first_cited_block(chain, unread)}
                except DamagedFileError:
                    if read_citation(chain.read, chain.summaries, unread[0]) is None:
                        damaged.add(chain.number_of_sequence(unread[0]))
                    done = {unread[0]}
                unread = [each for each in unread if each not in done]
    return damaged
