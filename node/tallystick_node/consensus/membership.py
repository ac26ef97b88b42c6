"""Single-server membership changes, and why they are safe.

A configuration (the voters and learners) is a MEMBERS record in a block of its own. It takes effect
on a node when that node *applies* the block, so nodes use different configurations for a while.
Consecutive configurations differ by one node, so any majority of one overlaps any majority of the
other, and Raft works as usual. Configurations further apart may have disjoint majorities, which
could elect two leaders that commit different blocks. Five guards prevent this:

1. A node does not campaign while it has a committed but unapplied MEMBERS block.
2. A leader proposes MEMBERS only after it has applied all earlier MEMBERS blocks.
3. The Raft core receives the new configuration before it learns that the block is applied.
4. A candidate that learns from a vote response that a MEMBERS block is committed steps down. The
   log comparison would keep this safe anyway, but no election should count votes under two
   configurations.
5. The latest commit index is written in the same batch as the next entries.

Why this suffices: number the configurations. The leader that proposed MEMBERS n + 1 had applied n
(guards 2 and 3). It sent its commit index with the block, and every node persisted both atomically
(5). So a node whose log contains MEMBERS n + 1 knows, even after a restart, that n is committed,
and campaigns under n or later (1, 4). A candidate that uses n therefore lacks MEMBERS n + 2. Once n
+ 2 is committed, a majority of n + 1 has it, and that majority overlaps the majority of n that the
candidate needs. The shared node denies its vote, because its own log is more up-to-date. Likewise,
a slow leader that still uses n cannot commit: by then a majority of n + 1 has acknowledged a later
term.

Two more rules preserve liveness:

* A node never refuses a vote or a leader because the sender is not in its own configuration. The
  change that added the sender may be exactly what it has missed.
* A removed node keeps voting until a majority of the remaining voters has persisted a commit index
  that covers the removal (`RemovalTracker`). Until then, one of them could restart with the old
  configuration and need its vote. They also need its signature for the proof of the membership
  change.
"""

from collections.abc import Collection
from typing import Final

from tallystick_ledger.records import Kind

_MEMBERS: Final = Kind.MEMBERS.to_bytes(2, "little")
# The first record's kind, after the block header and the first envelope's header.
_FIRST_KIND: Final = slice(320, 322)


def is_members_record(block: bytes) -> bool:
    """Returns whether a block's first record is MEMBERS, whether valid or not."""
    return block[_FIRST_KIND] == _MEMBERS


class RemovalTracker:
    """Tracks whether a majority of voters has durably committed this node's removal."""

    def __init__(self, removed_index: int, voters: Collection[int], majority: int) -> None:
        self._removed_index = removed_index
        self._voters = voters
        self._majority = majority
        self._knowing: set[int] = set()

    def record_response(self, peer: int, durable_commit_index: int) -> None:
        if peer in self._voters and durable_commit_index >= self._removed_index:
            self._knowing.add(peer)

    @property
    def is_complete(self) -> bool:
        """Whether a majority has durably committed the removal, so the node can stop."""
        return len(self._knowing) >= self._majority
