"""Proposes approved membership changes, one at a time and only when safe.

Operators approve the target membership, and the kernel lists the possible next single-server
changes (`Membership.steps`). The leader proposes one as a MEMBERS record once it cannot hurt
availability:

1. An invited node becomes a learner immediately, since no commit waits for it.
2. A learner is promoted once it keeps up with the log. Before that, commits could wait for it.
3. A voter is removed only while a majority of the remaining voters is responding, and has
   responded since this leader saw the approval. An older response may be from a node that has died.

The next change is proposed only after this node has applied the previous one.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol

import structlog

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.records import Members, NodeRole
from tallystick_node.limits import MEMBERS_CHECK_S
from tallystick_node.peers.health_probes import ClockReading
from tallystick_proto.transport.wire import SubmitResponse

_log = structlog.get_logger(__name__)


class Proposer(Protocol):
    """The part of the replica that says when membership may change."""

    @property
    def may_change_members(self) -> bool:
        """Whether this node may propose and no membership change is pending."""


class PeerHealthSource(Protocol):
    """Reports the health of peers. Implemented by `LeaderEligibility`."""

    def is_caught_up(self, peer: int) -> bool:
        """Returns whether `peer` has kept up with the log for a while."""

    def is_responsive(self, peer: int) -> bool:
        """Returns whether `peer` has recently responded to a health probe."""

    def last_response_ns(self, peer: int) -> int:
        """Returns the monotonic time of the last probe response from `peer`, or 0."""

    def now(self) -> ClockReading:
        """Returns the current wall-clock and monotonic times."""


@dataclass(kw_only=True)
class MembershipChanger:
    """Submits the next MEMBERS record through the write pipeline while this node is the leader."""

    raft_id: int
    membership: Callable[[], Membership]
    proposer: Proposer
    witness: PeerHealthSource
    submit: Callable[[Members], Awaitable[SubmitResponse]]
    _first_seen_ns: dict[Members, int] = field(default_factory=dict, init=False)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(MEMBERS_CHECK_S)
            step = self.next_change() if self.proposer.may_change_members else None
            if step is not None:
                _log.info("next nodes", raft_id=step.raft_id, role=step.role.name)
                await self.submit(step)

    def next_change(self) -> Members | None:
        """Returns the next membership change that keeps a quorum available, or None.

        Additions come before removals, so a node leaves only after its replacement has joined.
        """
        steps = sorted(
            self.membership().steps, key=lambda step: (step.role is NodeRole.GONE, step.role)
        )
        now_ns = self.witness.now().monotonic_ns
        self._first_seen_ns = {step: self._first_seen_ns.get(step, now_ns) for step in steps}
        return next(filter(self._keeps_quorum, steps), None)

    def _keeps_quorum(self, step: Members) -> bool:
        membership = self.membership()
        if step.role is NodeRole.VOTER:
            return step.raft_id in membership.voters or self.witness.is_caught_up(step.raft_id)
        if step.role is NodeRole.GONE and step.raft_id in membership.voters:
            staying = membership.voters - {step.raft_id}
            there = [each for each in staying if self._has_responded(each, step)]
            return 2 * len(there) > len(staying)
        return True

    def _has_responded(self, voter: int, step: Members) -> bool:
        return voter == self.raft_id or (
            self.witness.is_responsive(voter)
            and self.witness.last_response_ns(voter) > self._first_seen_ns[step]
        )
