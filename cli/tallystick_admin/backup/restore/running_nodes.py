"""Asks the nodes that still run whether the ledger is down, and what a restore would discard.

A node's status is not signed. What it says about its log is shown to the operator, but never
enters the plan.
"""

import secrets
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick import Client
from tallystick.errors import ConfigurationError, InvalidArgument, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.reading.node_status import NodeStatus
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archive.used_decisions import UsedDecisions
from tallystick_cli.support.formatting import counted, name_nodes
from tallystick_cli.support.operators.restore_epochs import read_epoch, statuses_at
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import NO_ID, PrincipalId
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.peers.identity import SEED_BYTES

_ANSWER_WITHIN_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class RunningNodes:
    """What a profile's addresses have responded.

    Attributes:
        membership: The newest membership that is known.
        statuses: The responses.
        ahead: The nodes that report records after the backup which no restore has discarded.
        alias_count: How many responses may be from a node that is known by two addresses.
        why_unchecked: Why no node could be asked, or empty.
    """

    membership: Membership
    statuses: Sequence[NodeStatus] = ()
    ahead: Sequence[NodeStatus] = ()
    alias_count: int = 0
    why_unchecked: str = ""

    @property
    def _voters(self) -> set[int]:
        """Includes connected peers, which may be new, slow, or behind a load balancer."""
        running = {each.raft_id for each in self.statuses}
        running |= {peer.raft_id for x in self.statuses for peer in x.peers if peer.connected}
        return running - self.membership.learners - self.membership.gone.keys()

    @property
    def warnings(self) -> list[str]:
        if self.why_unchecked:
            warning = (
                "Running nodes were not checked: no node was asked. Set TALLYSTICK_PROFILE, "
                f"or make sure that the old nodes have stopped. The cause: {self.why_unchecked}"
            )
            return [warning]
        warning = (
            f"A majority is reported to be running: {name_nodes(self._voters)}. If that is true, "
            "a restore starts a second ledger."
        )
        return [warning] if len(self._voters) >= self.membership.majority else []

    def require_ledger_down(self, absent: Collection[int]) -> None:
        """Raises `InvalidArgument` if a majority of the voters is still running.

        Nobody may be able to stop an absent node, so then only the nodes that respond count.
        """
        majority = self.membership.majority
        is_unproved = absent and len(self.statuses) - self.alias_count < majority
        if len(self._voters) >= majority and not is_unproved:
            count = counted(len(self._voters), "node")
            raise InvalidArgument(
                f"Cannot restore a running ledger: it still has {count}.",
                advice="To recover individual nodes, use `tallystick node recover`. If a majority "
                "is lost, stop the remaining nodes first, or name those that you cannot stop "
                "with --absent, after which only the nodes that respond themselves count. To "
                "test a backup, use another machine without this profile.",
            )


def find_running_nodes(found: Backup, profile: Path | None) -> RunningNodes:
    """Returns the ledger's nodes that respond at any address that a profile leads to.

    Without a usable profile for this ledger, no node is asked, and `why_unchecked` says why.
    """
    membership = found.contents.membership(found.genesis)
    # The requests need no key, and the profile's own may be lost.
    nobody = Signer(SigningKey(secrets.token_bytes(SEED_BYTES)), PrincipalId(NO_ID))
    try:
        client = Client.from_profile(profile, key=nobody)
    except TallystickError as error:
        return RunningNodes(membership, why_unchecked=error.message)
    with suppress(TallystickError), client:
        if client.ledger_id != found.genesis.ledger_id:
            return RunningNodes(membership, why_unchecked="The profile is for another ledger.")
        addresses = {*client.configured_endpoints, *client.endpoints}
        running: dict[str, NodeStatus] = {}
        # The nodes, their addresses and the CA may have changed. The client tries addresses in
        # turn, and each silent one takes a timeout, so wait that long only if a node is up.
        for timeouts in (1, len(addresses) + 1):
            with suppress(TallystickError):
                client.proofs.members(deadline_s=timeouts * _ANSWER_WITHIN_S)
            addresses.update(client.endpoints)
            responses = statuses_at(client, addresses, _ANSWER_WITHIN_S)
            running |= {x.address: x for x in responses if x.ledger_id == found.genesis.ledger_id}
            if not running:
                return RunningNodes(membership)
        with suppress(ConfigurationError):  # the profile has no genesis
            membership = max(membership, client.node_history.newest, key=lambda each: each.number)
        statuses = sorted(running.values(), key=lambda each: each.raft_id)
        ahead = [each for each in statuses if _is_ahead(client, each, found)]
        lists = client.configured_endpoints, client.endpoints
        distinct = max(len(running.keys() & each) for each in lists)
        return RunningNodes(membership, statuses, ahead, len(running) - distinct)
    return RunningNodes(membership)


def _is_ahead(client: Client, node: NodeStatus, found: Backup) -> bool:
    if node.next_sequence <= found.contents.next_sequence:
        return False
    used = UsedDecisions.of(found)
    epoch = None if used.can_withdraw else read_epoch(client, node)
    return epoch is None or used.admits(epoch.decisions)
