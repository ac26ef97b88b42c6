"""Who the nodes of a ledger are at one place of its log.

Everything that asks for all nodes, for a majority, or for the keys of one node asks a roster, and
never the genesis. A decision about something old, such as a receipt, needs the roster of that
place (`members_file`); whoever acts needs the newest one.

A ledger begins with the nodes of its genesis. Since version 3 of the rules its state has a table of
nodes, which operators change. A Raft id names one node for ever.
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
    """A node, and where it is reached.

    Attributes:
        client_address: `host:port` for clients; empty where nobody has said it.
        peer_address: `host:port` for the other nodes; the same.
        role: What it is to the ledger.
        more_client_addresses: Other ways to it for clients.
        next_identity: The transport identity that it is to have next, if it is to have another one.
            Others accept both until then.
    """

    client_address: str = ""
    peer_address: str = ""
    role: NodeRole = NodeRole.VOTER
    more_client_addresses: tuple[str, ...] = ()
    next_identity: bytes = b""

    @classmethod
    def of(cls, raft_id: int, keys: NodeKeys, role: NodeRole) -> Self:
        """Returns a node whose addresses nobody has said."""
        named = (keys.transport_identity, keys.ledger_key, keys.cosigner_key)
        return cls(raft_id, *named, role=role)

    @classmethod
    def from_row(cls, row: NodeRow) -> Self:
        """Returns the node of a row of the state."""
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
        """All of them, as a members file has them."""
        return " ".join((self.peer_address, self.client_address, *self.more_client_addresses))


@dataclass(frozen=True, slots=True)
class Membership:
    """The nodes of a ledger.

    Attributes:
        members: All voters and learners by Raft id, ascending.
        number: Of the configuration; each differs from the one before by one node.
        invited: Nodes that may connect, and are no members yet.
        gone: Nodes that were members or invited, with their last keys.
        steps: What the next configuration may be: the leader writes one of these records.
        rows: The state's table that says all this; nothing if something else does.
    """

    members: Mapping[int, Member]
    number: int = 0
    invited: Mapping[int, Member] = field(default_factory=dict)
    gone: Mapping[int, Member] = field(default_factory=dict)
    steps: tuple[Members, ...] = ()
    rows: bytes = field(default=b"", repr=False)

    @classmethod
    def from_genesis(cls, genesis: Genesis) -> Self:
        """Returns the nodes that a ledger begins with; a genesis has no addresses."""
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
        """Returns the present nodes.

        Args:
            genesis: Of the ledger.
            rows: As `Kernel.nodes` gives them; none under older rules, which keep to the genesis.

        Raises:
            LedgerError: They are damaged, or somebody names more nodes than a ledger can have.
        """
        if not rows:
            return cls.from_genesis(genesis)
        found = [NodeRow.decode(row) for row in NodeRow.split(rows)]
        if sum(row.role is not NodeRole.GONE for row in found) > MAX_LIVING_NODES:
            raise FieldError(f"a ledger has at most {MAX_LIVING_NODES} nodes")
        number = max(row.number for row in found)
        steps = tuple(step for row in found for step in row.steps(number + 1))
        return replace(cls._of(map(Member.from_row, found), number, steps), rows=rows)

    @classmethod
    def _of(cls, nodes: Iterable[Member], number: int, steps: tuple[Members, ...]) -> Self:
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
        """Returns the roster of the next configuration.

        Raises:
            ProofError: The record is not about the next one.
        """
        if record.number != self.number + 1 or record.raft_id in self.gone:
            raise ProofError(f"configuration {record.number} does not follow {self.number}")
        others = self.others(record.raft_id).values()
        node = Member.of(record.raft_id, record.keys, record.role)
        return self._of((*others, *self.gone.values(), node), record.number, ())

    @property
    def table(self) -> bytes:
        """The state's table of nodes, with the addresses that only settings know.

        A ledger without any block has no table yet, and its nodes are those of the genesis.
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
    def known(self) -> dict[int, Member]:
        """All nodes that the ledger has, had or is to have."""
        return {**self.members, **self.invited, **self.gone}

    def others(self, raft_id: int) -> dict[int, Member]:
        """Returns the members without this one."""
        return {each: member for each, member in self.members.items() if each != raft_id}

    def peers(self, raft_id: int) -> dict[int, Member]:
        """Returns the nodes that connect with this one: the other members, and the invited."""
        return self.others(raft_id) | {
            each: node for each, node in self.invited.items() if each != raft_id
        }

    @property
    def voters(self) -> frozenset[int]:
        """Raft ids of the nodes that elect leaders and commit blocks."""
        return frozenset(
            raft_id for raft_id, node in self.members.items() if node.role is NodeRole.VOTER
        )

    @property
    def learners(self) -> frozenset[int]:
        """Raft ids of the members that do not vote."""
        return frozenset(self.members) - self.voters

    @property
    def majority(self) -> int:
        """How many voters it takes to decide."""
        return len(self.voters) // 2 + 1

    def can_lose(self, raft_ids: Collection[int]) -> bool:
        """Whether the voters that are left without these nodes are a majority."""
        return len(self.voters.difference(raft_ids)) >= self.majority
