"""`client.rules`: the version of the rules that the ledger follows, and upgrades to newer ones.

approval = await client.rules.approve(3, signer=operator)  # off the ledger; each operator does so
state = await client.rules.upgrade(3, [approval, *others])

An approval names the ledger and the version, and does not expire. An upgrade waits for all nodes,
except for lost ones that the operators name (`Lost`). See docs/operations/deploy.md.
"""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from tallystick.building.draft import build
from tallystick.errors import (
    ConfigurationError,
    ConnectionFailed,
    InvalidArgument,
    ProtocolError,
    RecordRefused,
    TallystickError,
)
from tallystick.keys.keyfile import Signer
from tallystick.reading.node_status import NodeStatus
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.transport.nodes import NAME_LOST
from tallystick_ledger import rules
from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Genesis, reference_cap
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.limits import MAX_REFERENCE_WINDOW_NS
from tallystick_ledger.records import Approval, ReferenceWindow, Upgrade
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2

_ANSWER_WITHIN_S: Final = 5.0
# A node follows within a heartbeat, unless it has much to catch up on.
_FOLLOW_WITHIN_S: Final = 30.0
_ASK_EVERY_S: Final = 0.2
_START_OR_NAME: Final = (
    "Start that node, then try again. If it is lost for good, all operators can say so with --lost."
)
_DAY_NS: Final = 86_400 * 1_000_000_000


@dataclass(frozen=True, slots=True)
class RulesState:
    """The rules that a ledger follows, and those that its nodes know.

    Attributes:
        version: The newest version that most of the answering nodes follow.
        nodes: The nodes that answered.
        silent: Why the others did not answer, by address.
    """

    version: int
    nodes: tuple[NodeStatus, ...]
    silent: Mapping[str, TallystickError]

    def behind(self, version: int) -> tuple[str, ...]:
        """Returns the addresses of nodes that do not follow a version, or did not answer."""
        late = (each.address for each in self.nodes if each.rules_version < version)
        return (*late, *self.silent)


@dataclass(frozen=True, slots=True)
class Lost:
    """Nodes that an upgrade need not wait for.

    Attributes:
        raft_ids: The nodes that are lost for good; fewer than half of all.
        approvals: Signatures of a quorum of the operators, from `rules.approve_loss`.
    """

    raft_ids: frozenset[int]
    approvals: tuple[Approval, ...]


NONE_LOST: Final = Lost(frozenset(), ())


class Rules(Resource):
    """Reads and upgrades the rules, for operators."""

    async def __call__(self, *, deadline_s: float | None = None) -> RulesState:
        """Asks all nodes which rules they follow and know.

        Args:
            deadline_s: When to give up each node, seconds from now.

        Raises:
            ConnectionFailed, ProtocolError: None of them answered.
        """
        within_s = _ANSWER_WITHIN_S if deadline_s is None else deadline_s
        addresses = self._connection.pool.addresses
        answers = await asyncio.gather(*(self._ask(each, within_s) for each in addresses))
        nodes = tuple(each for each in answers if isinstance(each, NodeStatus))
        silent = {
            address: each
            for address, each in zip(addresses, answers, strict=True)
            if isinstance(each, TallystickError)
        }
        if not nodes:
            raise next(iter(silent.values()))
        followed = sorted((each.rules_version for each in nodes), reverse=True)
        return RulesState(followed[len(followed) // 2], nodes, silent)

    async def approve(
        self,
        version: int,
        *,
        signer: Signer | SigningKey | None = None,
        draft: bool = False,  # noqa: ARG002 - programs may pass it
    ) -> Approval:
        """Signs an approval of a version for this ledger. Nothing is sent.

        Args:
            version: The version after that in force.
            signer: An operator of the genesis; since version 3 any that is in office.
            draft: Has no effect.

        Raises:
            InvalidArgument: The key is none of these operators', or the version is unknown.
            ConfigurationError: The client has no genesis, which names them.
        """
        if version > rules.NEWEST:
            raise InvalidArgument(
                f"This release does not know version {version} of the rules.",
                advice="Install the release that has it.",
            )
        is_by_genesis = version < rules.THIRD
        key = self._operator(signer) if is_by_genesis else self._connection.signers.get(signer).key
        return Approval.sign(key, self._connection.ledger_id, version)

    async def approve_loss(
        self, version: int, raft_ids: Iterable[int], *, signer: Signer | SigningKey | None = None
    ) -> Approval:
        """Signs that nodes are lost for good, for one upgrade. Nothing is sent.

        Args:
            version: The version after that in force.
            raft_ids: The lost nodes.
            signer: An operator of the genesis.

        Raises:
            InvalidArgument: The key is none of these operators', or the ledger has no such nodes.
            ConfigurationError: The client has no genesis, which names them.
        """
        lost, membership = set(raft_ids), self._membership()
        if not lost <= membership.members.keys() or not membership.can_lose(lost):
            raise InvalidArgument(
                f"Nodes {_listed(lost)} cannot be left out: the ledger has "
                f"{_listed(membership.members)}, and a majority has to be left.",
                advice="Name the Raft ids of lost nodes, as `tallystick status` shows them.",
            )
        return Approval.sign_loss(self._operator(signer), self._connection.ledger_id, version, lost)

    def _operator(self, signer: Signer | SigningKey | None) -> SigningKey:
        key = self._connection.signers.get(signer).key
        if key.public_key not in self._genesis().operators:
            raise InvalidArgument(
                "Only the operators that the genesis names can approve new rules.",
                advice="Sign with the key of one of them.",
            )
        return key

    async def upgrade(
        self,
        version: int,
        approvals: Sequence[Approval],
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
        lost: Lost = NONE_LOST,
    ) -> RulesState:
        """Upgrades the ledger to a version, and waits until all nodes follow it.

        This cannot be undone. Call it again after any error: if the ledger already follows the
        version, nothing is sent.

        Args:
            version: The version after that in force.
            approvals: Those of a quorum of the operators.
            signer: An operator.
            deadline_s: When to give up.
            lost: Nodes that are not waited for.

        Returns:
            The state afterwards; `behind(version)` names the nodes that have not followed yet.

        Raises:
            InvalidArgument: The approvals are too few, or not for this ledger and version.
            ConnectionFailed: A node does not answer; nothing was sent.
            ProtocolError: A node does not know the version; nothing has changed.
        """
        genesis = self._genesis()
        record = build(Upgrade, version, tuple(sorted(approvals, key=lambda each: each.key)))
        quorum = genesis.operator_quorum
        # Since version 3 the ledger knows who is in office.
        joined = () if version < rules.THIRD else (each.key for each in approvals)
        if not record.is_approved(genesis.ledger_id, (*genesis.operators, *joined), quorum):
            raise InvalidArgument(
                f"These are not approvals of version {version} for this ledger by {quorum} of its "
                "operators.",
                advice="Let them approve it again.",
            )
        state = await self()
        if state.version < version:
            for problem in _problems(state, version, self._membership(), lost.raft_ids):
                raise problem
            if lost.raft_ids:
                await self._name(state, version, lost)
            await self._send(record, signer, deadline_s)
        return await self._followed(version, lost.raft_ids)

    async def _name(self, state: RulesState, version: int, lost: Lost) -> None:
        """Sends the lost nodes to all others, because any of these may lead next."""
        request = ledger_pb2.NameLostRequest(
            rules_version=version,
            raft_ids=sorted(lost.raft_ids),
            approvals=[each.key + each.signature for each in lost.approvals],
        )
        for node in state.nodes:
            await self._connection.reader.ask_once(
                node.address, NAME_LOST, request, None, _ANSWER_WITHIN_S, patient=True
            )

    async def remember_references(
        self,
        days: int,
        *,
        cap: int | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Changes how long the ledger remembers `unique` references, by order of the operators.

        References that are already remembered are kept at least as long as before. Needs version 3
        of the rules.

        Args:
            days: 1 to 400.
            cap: How many for each principal; None for a million a day.
            signer: An operator.
            deadline_s: When to give up.

        Returns:
            The receipt; `missing_signatures` says how many more operators have to sign.

        Raises:
            InvalidArgument: No ledger can remember so long.
            InvalidRecord: The ledger follows older rules.
        """
        window_ns = days * _DAY_NS
        if not 1 <= days <= MAX_REFERENCE_WINDOW_NS // _DAY_NS:
            raise InvalidArgument("References are remembered for 1 to 400 days.")
        record = build(ReferenceWindow, window_ns, reference_cap(window_ns) if cap is None else cap)
        return await self._connection.send(record, signer, deadline_s)

    def _genesis(self) -> Genesis:
        if self._connection.genesis is None:
            raise ConfigurationError(
                "The client has no genesis, which names the operators.",
                advice="Name the genesis file instead of the ledger's id.",
            )
        return self._connection.genesis

    def _membership(self) -> Membership:
        return self._connection.members.history.newest

    async def _ask(self, address: str, within_s: float) -> NodeStatus | TallystickError:
        request = ledger_pb2.GetStatusRequest()
        try:
            status = await self._connection.reader.status(request, None, within_s, address)
        except TallystickError as error:
            return error
        if status.ledger_id != self._connection.ledger_id:
            return ProtocolError(
                f"{address} serves another ledger.", advice="Check the endpoints and the genesis."
            )
        return status

    async def _send(self, record: Upgrade, signer: Signer | None, deadline_s: float | None) -> None:
        try:
            await self._connection.send(record, signer, deadline_s)
        except RecordRefused as error:
            if error.refusal == Code.UNKNOWN_KIND:
                raise ProtocolError(
                    f"The leading node does not know version {record.version} of the rules.",
                    advice="Install the newer release on all nodes first.",
                ) from error
            if error.refusal != Code.RULES_STATE:
                raise
            state = await self()
            if all(each.rules_version < record.version for each in state.nodes):
                raise InvalidArgument(
                    f"Too few operators have approved version {record.version} whose keys are not "
                    "revoked, or too few that the genesis names.",
                    advice="Add approvals of others to those that there are, then try again.",
                ) from error
            # Else another operator has just done it.

    async def _followed(self, version: int, lost: Collection[int]) -> RulesState:
        """Waits for all nodes that are not lost, up to a time limit."""
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + _FOLLOW_WITHIN_S
        while True:
            state = await self()
            if _are_all_there(state, self._membership(), lost):
                state = replace(state, silent={})
            if not state.behind(version) or loop.time() > give_up_at:
                return state
            await asyncio.sleep(_ASK_EVERY_S)


def _listed(raft_ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(raft_ids)))


def _are_all_there(state: RulesState, membership: Membership, lost: Collection[int]) -> bool:
    """Whether only lost nodes did not answer; addresses do not say whose they are."""
    there = {node.raft_id for node in state.nodes}
    return membership.members.keys() <= there.union(lost)


def _problems(
    state: RulesState, version: int, membership: Membership, lost: Collection[int]
) -> Iterator[TallystickError]:
    """Why the ledger cannot change over yet: a node that does not follow would take no block."""
    for node in state.nodes:
        if node.raft_id in lost:
            yield InvalidArgument(
                f"Node {node.raft_id} ({node.address}) answers, so it is not lost.",
                advice="Install the newer release on it instead of leaving it out.",
            )
    silent = {} if lost and _are_all_there(state, membership, lost) else state.silent
    for address, error in silent.items():
        yield ConnectionFailed(
            f"All nodes have to know the new rules, and {address} does not say: {error.details}",
            advice=_START_OR_NAME,
        )
    for node in state.nodes:
        if node.newest_rules_version < version:
            yield ProtocolError(
                f"Node {node.raft_id} ({node.address}) runs Tallystick {node.version}, which does "
                f"not know version {version} of the rules.",
                advice="Install the release of this program on that node, then try again.",
            )
    unknown = membership.members.keys() - {each.raft_id for each in state.nodes} - set(lost)
    for peer in (peer for node in state.nodes if node.role == "leader" for peer in node.peers):
        if peer.raft_id in unknown and not peer.connected:
            yield ConnectionFailed(
                f"All nodes have to know the new rules, and node {peer.raft_id} does not run.",
                advice=_START_OR_NAME,
            )
