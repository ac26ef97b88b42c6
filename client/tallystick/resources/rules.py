"""Rules versions and upgrades: `client.rules`.

    approval = await client.rules.approve(5, signer=operator)  # offline, by each operator
    state = await client.rules.upgrade(5, [approval, *others])

An approval is specific to a ledger and a version, and does not expire. An upgrade waits for all
nodes, except those that the operators declare `Lost`. See docs/operations/upgrade.md.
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
from tallystick.resources._key_retention import propose_retention
from tallystick.resources.base import Resource
from tallystick.resources.proposals import Orders
from tallystick.results import Receipt
from tallystick.transport.nodes import NAME_LOST
from tallystick_ledger import rules
from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.limits import MAX_REFERENCE_WINDOW_NS
from tallystick_ledger.records import Approval, Upgrade
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2

_ANSWER_WITHIN_S: Final = 5.0
# A node upgrades within one heartbeat, unless it is far behind.
_FOLLOW_WITHIN_S: Final = 30.0
_ASK_EVERY_S: Final = 0.2
_START_OR_NAME: Final = (
    "Start that node, then try again. If it is permanently lost, all operators can declare that "
    "with --lost."
)
_DAY_NS: Final = 86_400 * 1_000_000_000


@dataclass(frozen=True, slots=True)
class RulesState:
    """The rules version of the ledger and of each node.

    Attributes:
        version: The newest version that a majority of the responding nodes use.
        nodes: The status of each node that responded.
        silent: The error for each node that did not, by address.
    """

    version: int
    nodes: tuple[NodeStatus, ...]
    silent: Mapping[str, TallystickError]

    @property
    def is_upgrade_due(self) -> bool:
        """Whether the rules are older than this release's newest, which every node supports.

        False during a rolling upgrade of the nodes, when the rules cannot be upgraded yet.
        """
        supported = all(each.newest_rules_version >= rules.NEWEST for each in self.nodes)
        return self.version < rules.NEWEST and supported and not self.silent

    def behind(self, version: int) -> tuple[str, ...]:
        """Returns the addresses of nodes that are unreachable or whose rules version is below
        `version`.
        """
        late = (each.address for each in self.nodes if each.rules_version < version)
        return (*late, *self.silent)


@dataclass(frozen=True, slots=True)
class Lost:
    """Permanently lost nodes that a rules upgrade may skip, and the operators' approvals for
    skipping them.

    Attributes:
        raft_ids: The lost nodes, which must be fewer than half of all nodes.
        approvals: Signatures from a quorum of operators, created by `rules.approve_loss`.
    """

    raft_ids: frozenset[int]
    approvals: tuple[Approval, ...]


NONE_LOST: Final = Lost(frozenset(), ())


class Rules(Resource):
    """Reads and upgrades the version of the ledger's rules."""

    async def __call__(self, *, deadline_s: float | None = None) -> RulesState:
        """Returns the rules version of the ledger and of each node.

        Args:
            deadline_s: Timeout in seconds for each node.

        Raises:
            ConnectionFailed, ProtocolError: No node responded.
        """
        within_s = _ANSWER_WITHIN_S if deadline_s is None else deadline_s
        addresses = self._connection.pool.addresses
        answers = await asyncio.gather(*(self._fetch_status(each, within_s) for each in addresses))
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

    async def approve(self, version: int, *, signer: Signer | SigningKey | None = None) -> Approval:
        """Signs an operator's approval of a rules upgrade. Nothing is sent.

        Args:
            version: The next rules version.
            signer: A genesis operator. From version 3 on, any current operator.

        Raises:
            InvalidArgument: The key is not an eligible operator's, or the version is unknown.
            ConfigurationError: The client was not given the genesis.
        """
        if version > rules.NEWEST:
            raise InvalidArgument(
                f"This release does not support rules version {version}.",
                advice="Install a release that does.",
            )
        key = self._operator_key(signer, of_genesis=version < rules.THIRD)
        return Approval.sign(key, self._connection.ledger_id, version)

    async def approve_loss(
        self, version: int, raft_ids: Iterable[int], *, signer: Signer | SigningKey | None = None
    ) -> Approval:
        """Signs an operator's approval to upgrade the rules without waiting for permanently lost
        nodes. Nothing is sent.

        Args:
            version: The next rules version. The approval applies only to this upgrade.
            raft_ids: The Raft IDs of the permanently lost nodes.
            signer: A genesis operator. From version 4 on, any current operator.

        Raises:
            InvalidArgument: The key is not eligible, or the nodes cannot be left out.
            ConfigurationError: The client was not given the genesis.
        """
        lost, membership = set(raft_ids), self._membership()
        if not lost <= membership.members.keys() or not membership.can_lose(lost):
            raise InvalidArgument(
                f"Nodes {_join_ids(lost)} cannot be left out of the upgrade: the ledger's members "
                f"are {_join_ids(membership.members)}, and a majority must remain.",
                advice="Pass the Raft IDs of the lost nodes, as shown by `tallystick status`.",
            )
        key = self._operator_key(signer, of_genesis=version < rules.FOURTH)
        return Approval.sign_loss(key, self._connection.ledger_id, version, lost)

    def _operator_key(self, signer: Signer | SigningKey | None, *, of_genesis: bool) -> SigningKey:
        key = self._connection.signers.get(signer).key
        if of_genesis and key.public_key not in self._genesis().operators:
            raise InvalidArgument(
                "Only operators listed in the genesis can approve new rules.",
                advice="Sign with a genesis operator's key.",
            )
        return key

    async def check_nodes(self, version: int, *, lost: Collection[int] = ()) -> None:
        """Checks that all nodes support a rules version, as before an upgrade in several steps.

        Args:
            version: The last rules version of the upgrade.
            lost: The Raft IDs of the permanently lost nodes.

        Raises:
            ConnectionFailed: A node is unreachable.
            ProtocolError: A node does not support the version.
            InvalidArgument: A node in `lost` responds.
        """
        for problem in _upgrade_blockers(await self(), version, self._membership(), lost):
            raise problem

    async def upgrade(
        self,
        version: int,
        approvals: Sequence[Approval],
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
        lost: Lost = NONE_LOST,
    ) -> RulesState:
        """Upgrades the ledger to a new rules version, and waits for the nodes to switch to it.

        An upgrade cannot be undone. The call is safe to retry: if the ledger already uses the
        version, nothing is sent.

        Args:
            version: The next rules version.
            approvals: Approvals from a quorum of operators.
            signer: An operator's signer.
            deadline_s: Timeout in seconds.
            lost: Nodes not to wait for.

        Returns:
            The resulting state. `behind(version)` lists the nodes that have not upgraded yet.

        Raises:
            InvalidArgument: There are too few approvals for this ledger and version.
            ConnectionFailed: A node is unreachable. Nothing was sent.
            ProtocolError: A node does not support the version. Nothing was changed.
        """
        genesis = self._genesis()
        record = build(Upgrade, version, tuple(sorted(approvals, key=lambda each: each.key)))
        quorum = genesis.operator_quorum
        if version >= rules.FOURTH:
            powers = await Orders(self._connection).powers(signer=signer, deadline_s=deadline_s)
            quorum = powers.quorum
        # From version 3 on, the ledger checks who the current operators are.
        joined = () if version < rules.THIRD else (each.key for each in approvals)
        if not record.is_approved(genesis.ledger_id, (*genesis.operators, *joined), quorum):
            raise InvalidArgument(
                f"Upgrading this ledger to version {version} requires valid approvals from "
                f"{quorum} of its operators.",
                advice="Ask the operators to approve it again.",
            )
        state = await self()
        if state.version < version:
            for problem in _upgrade_blockers(state, version, self._membership(), lost.raft_ids):
                raise problem
            if lost.raft_ids:
                await self._declare_lost(state, version, lost)
            await self._send(record, signer, deadline_s)
        return await self._wait_for_version(version, lost.raft_ids)

    async def _declare_lost(self, state: RulesState, version: int, lost: Lost) -> None:
        """Sends the IDs of the permanently lost nodes to all remaining nodes, since any of those
        may become leader.
        """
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
        """Sets how many days the ledger remembers idempotency keys.

        This is an operator proposal. Existing keys are kept for at least as long as before.

        Args:
            days: The retention period, from 1 to 400.
            cap: The maximum number of keys per principal. Defaults to one million for each day,
                or the cap in force if that is higher, because existing keys still count.
            signer: An operator's signer.
            deadline_s: Timeout in seconds.

        Returns:
            The receipt, whose `missing_signatures` is the number of signatures still needed.

        Raises:
            InvalidArgument: `days` is out of range.
        """
        window_ns = days * _DAY_NS
        if not 1 <= days <= MAX_REFERENCE_WINDOW_NS // _DAY_NS:
            raise InvalidArgument(
                "The retention period for idempotency keys (references) must be from 1 to 400 days."
            )
        operator = self._connection.signers.get(signer)
        return await propose_retention(self._connection, window_ns, cap, operator, deadline_s)

    def _genesis(self) -> Genesis:
        if self._connection.genesis is None:
            raise ConfigurationError(
                "The client was not given the genesis, which lists the operators.",
                advice="Configure the genesis file instead of the ledger ID.",
            )
        return self._connection.genesis

    def _membership(self) -> Membership:
        return self._connection.members.history.newest

    async def _fetch_status(self, address: str, within_s: float) -> NodeStatus | TallystickError:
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
                    f"The leader does not support rules version {record.version}.",
                    advice="Install the newer release on all nodes first.",
                ) from error
            if any(each.rules_version >= record.version for each in (await self()).nodes):
                return  # another operator was first, or the approvals sufficed without this signer
            if error.refusal != Code.RULES_STATE:
                raise
            is_by_genesis = record.version < rules.FOURTH
            other = "too few from genesis operators" if is_by_genesis else "is not the next version"
            raise InvalidArgument(
                f"Version {record.version} has too few approvals from operators with unrevoked "
                f"keys, or {other}.",
                advice="Add approvals from more operators, then try again.",
            ) from error

    async def _wait_for_version(self, version: int, lost: Collection[int]) -> RulesState:
        """Polls until all nodes use `version` or time runs out, and returns the state."""
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + _FOLLOW_WITHIN_S
        while True:
            state = await self()
            if _all_accounted_for(state, self._membership(), lost):
                state = replace(state, silent={})
            if not state.behind(version) or loop.time() > give_up_at:
                return state
            await asyncio.sleep(_ASK_EVERY_S)


def _join_ids(raft_ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(raft_ids)))


def _all_accounted_for(state: RulesState, membership: Membership, lost: Collection[int]) -> bool:
    """Whether every node in the membership has either responded or been declared permanently
    lost.
    """
    there = {node.raft_id for node in state.nodes}
    return membership.members.keys() <= there.union(lost)


def _upgrade_blockers(
    state: RulesState, version: int, membership: Membership, lost: Collection[int]
) -> Iterator[TallystickError]:
    """Yields an error for each condition that blocks the upgrade.

    A node that does not support the new rules would stop accepting blocks.
    """
    for node in state.nodes:
        if node.raft_id in lost:
            yield InvalidArgument(
                f"Node {node.raft_id} ({node.address}) is responding, so it is not lost.",
                advice="Install the newer release on it instead of leaving it out.",
            )
    silent = {} if lost and _all_accounted_for(state, membership, lost) else state.silent
    for address, error in silent.items():
        yield ConnectionFailed(
            f"All nodes must support the new rules, but {address} could not be checked: "
            f"{error.details}",
            advice=_START_OR_NAME,
        )
    for node in state.nodes:
        if node.newest_rules_version < version:
            yield ProtocolError(
                f"Node {node.raft_id} ({node.address}) runs Tallystick {node.version}, which does "
                f"not support rules version {version}.",
                advice="Install this release on that node, then try again.",
            )
    unknown = membership.members.keys() - {each.raft_id for each in state.nodes} - set(lost)
    for peer in (peer for node in state.nodes if node.role == "leader" for peer in node.peers):
        if peer.raft_id in unknown and not peer.connected:
            yield ConnectionFailed(
                f"All nodes must support the new rules, but node {peer.raft_id} is unreachable.",
                advice=_START_OR_NAME,
            )
