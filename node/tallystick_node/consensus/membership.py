"""Why nodes may join and leave while a ledger runs, and who belongs to it now.

Theory of operation
-------------------
The configuration, that is who votes and who only follows, is a MEMBERS record in a block of its
own. It counts on a node once that node has applied the block. So nodes go by different
configurations for a while. Two that follow each other differ by one node, and each majority of one
has a node in common with each majority of the other: between these, Raft works as always.
Majorities of configurations further apart may have none in common. Then two nodes could lead, and
commit different blocks. Five guards prevent that:

1. A node does not stand for election while it has a committed MEMBERS block that it has not
   applied.
2. A leader proposes MEMBERS only if it has applied all such blocks before it.
3. The core gets the new configuration first, and hears only then that the block is applied.
4. A candidate that learns from a vote of a committed MEMBERS block ends its candidature. Its log
   would protect the others anyway; but nobody should have to count votes by two configurations.
5. The newest commit index is written in the same batch as the next entries.

Why that is enough: call the configurations by number. Whoever first had MEMBERS n + 1 in its log
had applied n (2, 3). It sent its commit index along with the block, and each node has written both
at once (5). So a node whose log has MEMBERS n + 1 knows, also after a restart, that n is committed,
and stands for election by n or a later one (1, 4). A candidate that goes by n therefore lacks
MEMBERS n + 2. Once that is committed, a majority of n + 1 has it, and shares a node with the
majority of n that the candidate needs. This node refuses the candidate, because its own log is
longer. Likewise for a leader that is slow and still goes by n: a majority of n + 1 has acknowledged
a later term by then.

Two rules more keep a ledger from standing still:

* Nobody refuses to vote, or to be led, because its own configuration lacks the other node: that may
  be what it has missed.
* A node that is gone goes on voting until a majority of those who stay has the commit index of its
  removal on disk (`RemovalNotice`). Before that, one of them may start with the old configuration,
  and need its vote. They also need its signature, to prove to others who the nodes are.
"""

from collections.abc import Collection
from typing import Final

from tallystick_ledger.records import Kind

_MEMBERS: Final = Kind.MEMBERS.to_bytes(2, "little")
# Behind the headers of the block and of its first envelope.
_FIRST_KIND: Final = slice(320, 322)


def is_members_record(block: bytes) -> bool:
    """Whether a block's first record is MEMBERS, also one that the rules will refuse."""
    return block[_FIRST_KIND] == _MEMBERS


class RemovalNotice:
    """When a node that was removed may be switched off."""

    def __init__(self, removed_index: int, voters: Collection[int], majority: int) -> None:
        """Make it.

        Args:
            removed_index: entry that removed the node.
            voters: who stays.
            majority: of these.
        """
        self._removed_index = removed_index
        self._voters = voters
        self._majority = majority
        self._knowing: set[int] = set()

    def heard(self, peer: int, durable_commit_index: int) -> None:
        """A peer says up to where it knows what is committed, for good (`HealthProbe`)."""
        if peer in self._voters and durable_commit_index >= self._removed_index:
            self._knowing.add(peer)

    @property
    def is_over(self) -> bool:
        """Whether nobody can need this node's vote any more."""
        return len(self._knowing) >= self._majority
