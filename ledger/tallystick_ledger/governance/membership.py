"""The nodes of a cluster, with their keys, addresses and roles.

Code that needs all nodes, a majority or a node's keys must use a `Membership`, never the genesis.
Verifying something old, such as a receipt, needs the membership at that position (see
`members_file`). Everything else needs the newest.

A ledger starts with its genesis nodes. Since rules version 3, the state has a node table that
operators can change. A Raft id is never reused.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Self

from tallystick_ledger.errors import FieldError, ProofError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.limits import ADDRESSES_BYTES, MAX_LIVING_NODES
from tallystick_ledger.records import Members, NodeKeys, NodeRole
from tallystick_ledger.state_rows import NodeRow


@dataclass(frozen=True, slots=True)
class Member(GenesisNode):
    """A node's keys, addresses and role in the cluster.

    Attributes:
        client_address: `host:port` for clients, or empty if unknown.
        peer_address: `host:port` for other nodes, or empty if unknown.
        role: The node's role in the cluster.
        more_client_addresses: Additional addresses for clients.
        next_identity: The transport identity that the node is rotating to, if any. Peers accept
            both until the rotation completes.
    """

    client_address: str = ""
    peer_address: str = ""
    role: NodeRole = NodeRole.VOTER
    more_client_addresses: tuple[str, ...] = ()
    next_identity: bytes = b""

    @classmethod
    def of(cls, raft_id: int, keys: NodeKeys, role: NodeRole) -> Self:
        named = (keys.transport_identity, keys.ledger_key, keys.cosigner_key)
        return cls(raft_id, *named, role=role)

    @classmethod
    def from_row(cls, row: NodeRow) -> Self:
        peer_address, *for_clients = row.addresses.split(" ")
        identity = row.next_keys.transport_identity
        return replace(
            cls.of(row.raft_id, row.keys, row.role),
            client_address=for_clients[0] if for_clients else "",
            peer_address=peer_address,
            more_client_addresses=tuple(for_clients[1:]),
            next_identity=b"" if identity == row.keys.transport_identity else identity,
        )

    @property
    def addresses(self) -> str:
        """The peer address followed by the client addresses, separated by spaces."""
        return " ".join((self.peer_address, self.client_address, *self.more_client_addresses))


@dataclass(frozen=True, slots=True)
class Membership:
    """The nodes of a cluster at one position in the log.

    Attributes:
        members: All voters and learners, in ascending order of Raft id.
        number: The configuration number. Consecutive configurations differ by one node.
        invited: Nodes that may connect but are not yet members.
        gone: Removed nodes, with their last keys.
        steps: The possible next membership changes. The leader writes one of these records.
        rows: The encoded node table, or empty if the membership came from another source.
        proposed_at: The sequence number of the latest proposal about a node in `rows`, or 0.
    """

    members: Mapping[int, Member]
    number: int = 0
    invited: Mapping[int, Member] = field(default_factory=dict)
    gone: Mapping[int, Member] = field(default_factory=dict)
    steps: tuple[Members, ...] = ()
    rows: bytes = field(default=b"", repr=False)
    proposed_at: int = field(default=0, repr=False, compare=False)

    @classmethod
    def from_genesis(cls, genesis: Genesis) -> Self:
        """Returns the initial membership, in which every genesis node is a voter."""
        return cls(
            {
                node.raft_id: Member(
                    node.raft_id, node.transport_identity, node.ledger_key, node.cosigner_key
                )
                for node in genesis.nodes
            }
        )

    @classmethod
    def from_rows(cls, genesis: Genesis, rows: bytes) -> Self:
        """Builds the membership from the ledger's node table. Uses the genesis nodes if the table
        is empty.

        `rows` comes from `Kernel.nodes` and is empty before rules version 3.

        Raises:
            LedgerError: The rows are corrupt or list too many nodes.
        """
        if not rows:
            return cls.from_genesis(genesis)
        found = [NodeRow.decode(row) for row in NodeRow.split(rows)]
        if sum(row.role is not NodeRole.GONE for row in found) > MAX_LIVING_NODES:
            raise FieldError(f"too many nodes: a ledger can have at most {MAX_LIVING_NODES}")
        number = max(row.number for row in found)
        steps = tuple(step for row in found for step in row.steps(number + 1))
        membership = cls._from_nodes(map(Member.from_row, found), number, steps)
        return replace(membership, rows=rows, proposed_at=max(row.ordered_at for row in found))

    @classmethod
    def _from_nodes(cls, nodes: Iterable[Member], number: int, steps: tuple[Members, ...]) -> Self:
        all_nodes = {node.raft_id: node for node in nodes}
        invited, gone = (
            {raft_id: node for raft_id, node in all_nodes.items() if node.role is role}
            for role in (NodeRole.INVITED, NodeRole.GONE)
        )
        members = {
            raft_id: node
            for raft_id, node in sorted(all_nodes.items())
            if raft_id not in invited and raft_id not in gone
        }
        return cls(members, number, invited, gone, steps)

    def after(self, record: Members) -> Self:
        """Returns the membership that results from a MEMBERS record.

        Raises:
            ProofError: The record is not the next membership change.
        """
        if record.number != self.number + 1 or record.raft_id in self.gone:
            raise ProofError(
                f"membership change {record.number} cannot follow membership {self.number}: it is "
                "out of sequence, or its node was already removed"
            )
        others = self.others(record.raft_id).values()
        node = Member.of(record.raft_id, record.keys, record.role)
        return self._from_nodes((*others, *self.gone.values(), node), record.number, ())

    @property
    def table(self) -> bytes:
        """The encoded node table, with missing rows and addresses filled in from `members`.

        This includes addresses known only from settings. A ledger with no blocks has no table yet,
        and uses its genesis nodes.
        """
        found = {row.raft_id: row for row in map(NodeRow.decode, NodeRow.split(self.rows))}
        for raft_id, member in self.members.items():
            keys = NodeKeys(member.transport_identity, member.ledger_key, member.cosigner_key)
            row = found.get(raft_id) or NodeRow.new(raft_id, NodeRole.VOTER, keys)
            addresses = f"{member.peer_address} {member.client_address}".strip()
            if not row.addresses and len(addresses) <= ADDRESSES_BYTES:
                row = replace(row, addresses=addresses)
            found[raft_id] = row
        return b"".join(row.encode() for _, row in sorted(found.items()))

    @property
    def revision(self) -> tuple[int, int]:
        """A value that increases with every change to the node table, including addresses.

        It is (0, 0) until the first change.
        """
        return self.number, self.proposed_at

    @property
    def known(self) -> dict[int, Member]:
        """All current, invited and removed nodes, by Raft id."""
        return {**self.members, **self.invited, **self.gone}

    def others(self, raft_id: int) -> dict[int, Member]:
        return {each: member for each, member in self.members.items() if each != raft_id}

    def peers(self, raft_id: int) -> dict[int, Member]:
        """Returns all members and invited nodes except `raft_id`."""
        return self.others(raft_id) | {
            each: node for each, node in self.invited.items() if each != raft_id
        }

    @property
    def voters(self) -> frozenset[int]:
        return frozenset(
            raft_id for raft_id, node in self.members.items() if node.role is NodeRole.VOTER
        )

    @property
    def learners(self) -> frozenset[int]:
        return frozenset(self.members) - self.voters

    @property
    def majority(self) -> int:
        """The number of voters that form a quorum."""
        return len(self.voters) // 2 + 1

    def can_lose(self, raft_ids: Collection[int]) -> bool:
        """Returns whether a quorum of voters remains without the given nodes."""
        return len(self.voters.difference(raft_ids)) >= self.majority
