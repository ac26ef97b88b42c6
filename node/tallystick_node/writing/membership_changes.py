"""Who the nodes of a ledger are changes step by step: the leader writes each step, as MEMBERS.

Theory of operation
-------------------
Operators order what they wish; the kernel says which steps can come next (`Membership.steps`). The
leader writes one of them as soon as that costs the ledger nothing:

1. An invited node learns at once: nobody waits for it.
2. A learner votes once it keeps up with the log. Before, each commit might have to wait for it.
3. A voter leaves while a majority of those who stay answers.

One step at a time: the next one is written when this node has applied the one before.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

import structlog

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.records import Members, NodeRole
from tallystick_node.limits import MEMBERS_CHECK_S
from tallystick_proto.transport.wire import SubmitResponse

_log = structlog.get_logger(__name__)


class Proposer(Protocol):
    """The part of the replica that decides when."""

    @property
    def may_change_members(self) -> bool:
        """Whether this node leads, and no step is under way."""


class Witness(Protocol):
    """What this node knows of the others; `LeaderEligibility` does."""

    def keeps_up(self, peer: int) -> bool:
        """Whether a peer has had the newest log for some time."""

    def answers(self, peer: int) -> bool:
        """Whether a peer has answered lately."""


@dataclass(kw_only=True)
class MembershipChanger:
    """Writes the steps while its node leads.

    Attributes:
        raft_id: This node.
        membership: Who the nodes are now.
        proposer: Of this node.
        witness: Knows the others.
        submit: Takes a step through the pipeline, like any record.
    """

    raft_id: int
    membership: Callable[[], Membership]
    proposer: Proposer
    witness: Witness
    submit: Callable[[Members], Awaitable[SubmitResponse]]

    async def run(self) -> None:
        """Looks about once a second whether a step is due."""
        while True:
            await asyncio.sleep(MEMBERS_CHECK_S)
            step = self.next_step() if self.proposer.may_change_members else None
            if step is not None:
                _log.info("next nodes", raft_id=step.raft_id, role=step.role.name)
                await self.submit(step)

    def next_step(self) -> Members | None:
        """The step to write now; None if there is none, or each has to wait.

        Newcomers come first, so that a node leaves after the one in its place has come.
        """
        steps = sorted(
            self.membership().steps, key=lambda step: (step.role is NodeRole.GONE, step.role)
        )
        return next(filter(self._is_harmless, steps), None)

    def _is_harmless(self, step: Members) -> bool:
        membership = self.membership()
        if step.role is NodeRole.VOTER:
            return step.raft_id in membership.voters or self.witness.keeps_up(step.raft_id)
        if step.role is NodeRole.GONE and step.raft_id in membership.voters:
            staying = membership.voters - {step.raft_id}
            there = [each for each in staying if each == self.raft_id or self.witness.answers(each)]
            return 2 * len(there) > len(staying)
        return True
