"""One view of a ledger's providers: what is in force, and what the operators have approved.

An approval changes operators and keys at once. For a node it sets only the wanted role, and the
leader makes the change once that is safe. Commands report this view, not the signatures collected.
"""

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick.client import Client
from tallystick.reading.powers import Powers
from tallystick_cli.support.formatting import counted, name_nodes
from tallystick_cli.support.operators.cluster_health import ClusterHealth, Probe, probe_all
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.records import NodeRole
from tallystick_ledger.state_rows import NodeRow

# A removal that nothing prevents takes one round of health probes and one commit.
_REMOVED_WITHIN_S: Final = 10.0
_POLL_S: Final = 0.3


@dataclass(frozen=True, slots=True)
class Group:
    """The actual and the wanted state of a ledger's nodes and operators.

    Attributes:
        nodes: Each node's row, with its actual `role` and its wanted role, `wish`.
        responding: The nodes that have responded to this client, or that respond to the leader.
        powers: The operators and their keys, or None if they were not read.
    """

    nodes: Mapping[int, NodeRow]
    responding: frozenset[int]
    powers: Powers | None = None

    @classmethod
    def read(cls, client: Client, powers: Powers | None = None, table: bytes = b"") -> Self:
        """Asks all nodes, and returns the view of `Group.of`."""
        return cls.of(probe_all(client, with_digest=False), powers, table)

    @classmethod
    def of(cls, probes: Sequence[Probe], powers: Powers | None, table: bytes = b"") -> Self:
        """Returns the view for an encoded node table, by default the one that most nodes report."""
        reported = {each.status.raft_id: each.status.nodes for each in probes if each.status}
        active = ClusterHealth(probes, None).active if reported else frozenset()
        nodes = _most_reported([table] if table else [*reported.values()])
        return cls({row.raft_id: row for row in nodes}, active.union(reported), powers)

    @classmethod
    def after_removal(cls, client: Client, raft_id: int) -> Self:
        """Returns the view once an approved removal is done, or is found to wait for a node."""
        deadline_s = time.monotonic() + _REMOVED_WITHIN_S
        while True:
            group = cls.read(client)
            is_blocked = raft_id in group.waiting and not group.can_leave(raft_id)
            is_done = group.has_left(raft_id) or not group.nodes  # no node is left to ask
            if is_done or is_blocked or time.monotonic() > deadline_s:
                return group
            time.sleep(_POLL_S)

    @property
    def voters(self) -> frozenset[int]:
        return frozenset(x for x, row in self.nodes.items() if row.role is NodeRole.VOTER)

    def is_wanted(self, raft_id: int) -> bool:
        """Returns whether the operators have approved a node, and not its removal."""
        return raft_id in self.nodes and self.nodes[raft_id].wish is not NodeRole.GONE

    def has_left(self, raft_id: int) -> bool:
        return raft_id in self.nodes and self.nodes[raft_id].role is NodeRole.GONE

    @property
    def waiting(self) -> dict[int, str]:
        """By Raft ID, what each approved change waits for, and what must keep running."""
        return {
            raft_id: self.describe_removal(raft_id) if row.wish is NodeRole.GONE else _joining(row)
            for raft_id, row in self.nodes.items()
            if row.role is not row.wish
        }

    @property
    def warnings(self) -> list[str]:
        """A warning if a minority of the operators can decide."""
        powers = self.powers
        return [*minority_warnings(len(powers.operators), powers.quorum)] if powers else []

    @property
    def facts(self) -> list[tuple[str, str]]:
        """A report's lines for the changes that wait."""
        return [("waiting", each) for each in self.waiting.values()]

    def describe_removal(self, raft_id: int) -> str:
        """Returns how far a node's approved removal has come."""
        if self.has_left(raft_id):
            return f"Node {raft_id} has left the ledger, and shuts down by itself."
        removal, staying = f"The removal of node {raft_id}", self.voters - {raft_id}
        if self.can_leave(raft_id):
            return f"{removal} is in progress. Keep all nodes running until it has left."
        awaited = "another node to become a voter"
        if staying:
            awaited = (
                f"{name_nodes(staying - self.responding)}, because {len(staying) // 2 + 1} of the "
                "remaining voters must respond"
            )
        return (
            f"{removal} waits for {awaited}. Until then, node {raft_id} is a voter and can read "
            f"every payment, and {name_nodes(self.voters & self.responding | {raft_id})} must "
            "keep running."
        )

    def removal_warnings(self, raft_id: int) -> list[str]:
        """Returns a warning for whoever signs a removal that would have to wait."""
        return [] if self.can_leave(raft_id) else [self.describe_removal(raft_id)]

    def can_leave(self, raft_id: int) -> bool:
        staying = self.voters - {raft_id}
        return raft_id not in self.voters or 2 * len(staying & self.responding) > len(staying)


def _most_reported(tables: Sequence[bytes]) -> Sequence[NodeRow]:
    """Prefers the table with fewer removed nodes in a tie, so that no node can claim to have left.

    Addresses are left out, because each node takes those of the founders from its own settings.
    """
    counts = Counter[tuple[NodeRow, ...]]()
    for table in tables:
        with suppress(LedgerError, ValueError):  # one faulty node must not stop `status`
            rows = map(NodeRow.decode, NodeRow.split(table))
            counts[tuple(replace(row, addresses="") for row in rows)] += 1

    def rank(rows: tuple[NodeRow, ...]) -> tuple[int, int, int]:
        removed = sum(row.role is NodeRole.GONE for row in rows)
        return counts[rows], -removed, max((row.ordered_at for row in rows), default=0)

    return max(counts, key=rank, default=())


def _joining(row: NodeRow) -> str:
    return (
        f"Node {row.raft_id} is not yet a {row.wish.name.lower()}: it must run and catch up, while "
        "a majority of the voters keeps running. If it never will, "
        f"{describe_removal_commands(row.raft_id)}."
    )


def backup_problems(health: ClusterHealth) -> Iterator[str]:
    """Yields a problem unless some active node knows of a backup with the present powers."""
    active = (each for raft_id, each in health.details.items() if raft_id in health.active)
    if {each.backup_outdated for each in active if each.backup_age_s is not None} == {True}:
        yield (
            "The last backup is from before the last change of providers, the rules, an issuer "
            "or a ceiling, which a restore would undo. Back up again."
        )


def describe_removal_commands(raft_id: int) -> str:
    return (
        f"a quorum runs `tallystick provider remove {raft_id}`, or `tallystick node remove "
        f"{raft_id}` if its provider stays an operator"
    )


def minority_warnings(operator_count: int, quorum: int, in_office: int = 0) -> Iterator[str]:
    """Yields a warning if the quorum is no majority. `in_office` is the count before a change."""
    if quorum < (majority := operator_count // 2 + 1):
        when = " after this change" if 0 < in_office < majority else ""
        yield (
            f"A quorum of {quorum} is not a majority of {operator_count} operators: any {quorum} "
            "can revoke all the others. To require a majority, a quorum runs "
            f"`tallystick rules quorum {majority}`{when}."
        )


def quorum_warnings(operator_count: int, quorum: int) -> Iterator[str]:
    """Yields a warning if too few operators would be left, or if one key would decide."""
    operators, majority = counted(operator_count, "operator"), operator_count // 2 + 1
    command = f"`tallystick rules quorum {majority}`"
    if operator_count < quorum:
        yield (
            f"With {operators}, nobody could reach the quorum of {quorum} or restore a backup, so "
            "the ledger refuses this change. First add an operator"
            f"{f', or lower the quorum with {command}' if operator_count else ''}."
        )
    elif operator_count == quorum > 1:
        yield (
            f"With {operators} and a quorum of {quorum}, none is spare: if one loses its key or "
            "refuses to sign, nobody can change the ledger or restore a backup."
            f"{f' Add an operator, or run {command}.' if majority < quorum else ''}"
        )
    elif quorum == 1:
        yield "With a quorum of 1, one operator key decides alone, also about the other operators."
