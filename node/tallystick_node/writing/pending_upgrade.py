"""Holds back an upgrade to rules version 4 or later until the leader has applied its whole log.

A block that is not applied yet may revoke an approver or raise the quorum. An upgrade that the
state does not approve becomes an ordinary message, whose record fails with RULES_STATE.
"""

from tallystick_core import Kernel

from tallystick_ledger.rules import FOURTH
from tallystick_node.consensus.block_continuity import ChainTip
from tallystick_node.writing.submission import Submission


class PendingUpgrade:
    """The upgrade that the leader proposes next. Nothing else is proposed while one waits.

    Attributes:
        group: The waiting upgrade as the only message of its block, or an empty list.
    """

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self.group: list[Submission] = []

    def judge(self, submission: Submission) -> None:
        """Turns an upgrade that the applied state does not approve into an ordinary message."""
        if submission.upgrades_to >= FOURTH and not self._kernel.approves_upgrade(submission.body):
            submission.upgrades_to = 0

    def holds_back(self, group: list[Submission], tip: ChainTip, *, is_busy: bool) -> bool:
        """Keeps an upgrade if blocks before `tip` are not applied yet, and otherwise judges it.

        `is_busy` says that the event loop has not yet seen the results of all proposed blocks.
        """
        if group[0].upgrades_to < FOURTH:
            return False
        if is_busy or self._kernel.status().next_sequence < tip.next_sequence:
            self.group = group
            return True
        self.judge(group[0])
        return False

    def take(self) -> list[Submission]:
        group, self.group = self.group, []
        return group
