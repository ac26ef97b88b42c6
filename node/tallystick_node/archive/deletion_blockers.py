"""The conditions under which a node deletes no log, each worded for `status` and the node's log.

These are ADR 0028's conditions for the whole ledger. deletion.py has those for a single epoch.
"""

from collections.abc import Collection
from typing import Final

from tallystick_ledger.governance.membership import Membership

_CHECK_WRITER: Final = (
    "Check that `tallystick backup --follow` is running. If its key has expired or is revoked or "
    "lost, run `tallystick key add NAME --scope audit`, and start it with `-k NAME`"
)
ARCHIVE_IS_BEHIND: Final = f"the archive is more than an hour behind. {_CHECK_WRITER}"
ARCHIVE_LACKS_BLOCKS: Final = f"the archive lacks the latest blocks. {_CHECK_WRITER}"
EPOCH_IS_MISSING: Final = (
    "the archive lacks an epoch that has ended. Check that `tallystick backup --follow` is "
    "running, and read its output. It needs free space in its TMPDIR, and time after an outage"
)
NO_SIGNED_EPOCH: Final = (
    "no majority has signed the latest epochs. Check that a majority of the voters has an "
    "[archive] section and can read the archive, and that `tallystick backup --follow` is running"
)
CATCHING_UP: Final = "the nodes are still verifying and signing the archive's epochs. Wait for that"
STEP_IS_RUNNING: Final = "the steps of deletion have not freed enough space yet. Wait for them"
BLOCKS_IN_FLIGHT: Final = (
    "the node is still writing blocks that may cite the oldest epochs. Wait for that"
)
NO_ROOM_FOR_STEP: Final = (
    "But first enlarge the disk, or remove other programs' files: a step of deletion no longer "
    "fits, so the node also refuses the reads of `tallystick backup`"
)
NO_ROOM_FOR_BLOCKS: Final = (
    "As a follower, the node also stores no new blocks. If a change of keys or members times out, "
    "first enlarge the disk, or remove other programs' files"
)
SHORT_LOGS_NOT_AGREED: Final = (
    "97 days stay until all members run 0.10.0 or later, and have been reachable together. Upgrade "
    "and start each member, or remove it with `tallystick node remove`"
)


def membership_blocker(members: Membership, signers: Collection[int], *, is_unanimous: bool) -> str:
    """Returns which members keep all nodes from deleting, and the cure, or "" if none does.

    Args:
        members: The latest known membership.
        signers: The nodes that have ever signed an epoch, or started from one.
        is_unanimous: Whether the archive has a note that was signed by all voters of its time, or
            by all present voters.
    """
    # A node that has never signed might lead without refusing old corrections, and a learner can
    # become a voter at any time.
    if members.learners:
        learner = min(members.learners)
        return (
            f"node {learner} is a learner. Start it and let it catch up, or remove it with "
            f"`tallystick node remove {learner}`"
        )
    if absent := members.voters.difference(signers):
        return (
            f"node {min(absent)} has never signed an epoch. Start it with an [archive] section, or "
            f"remove it with `tallystick node remove {min(absent)}`"
        )
    # Without such a note, a new node could get neither a snapshot nor the deleted log.
    if not is_unanimous:
        return "no epoch has been signed by all voters. Check that each can read the archive"
    return ""
