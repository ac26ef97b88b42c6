"""Puts damaged payloads of a node's log back, from other nodes, while this one does not run.

Theory of operation
-------------------
Term, length and SHA-256 of each entry are kept apart from its payload (storage/log.py). So it is
known for certain which payloads are missing or changed, and what belongs there: only the very bytes
that this node once wrote are taken, whoever sends them. Nothing changes that it has voted or
acknowledged.

What no digest covers cannot be put back like that: the vote, the terms, the end of the log. A node
that may have lost any of it may have forgotten a promise, and `Store.open` refuses it here, too.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Self

import grpc
from grpc import aio

from tallystick_ledger.governance.membership import Member
from tallystick_node.config import NodeConfig
from tallystick_node.errors import DamagedLogError
from tallystick_node.peers.grpc_streams import channel_to
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.peers.wire import ENTRY, SERVICE, Hello
from tallystick_node.storage import Store
from tallystick_node.storage.rows import index_key

ANSWER_TIMEOUT_S: Final = 10.0

Ask = Callable[[int, int], Awaitable[bytes]]
"""Asks a peer for the payload of a log index. Raises NoAnswerError."""


class NoAnswerError(Exception):
    """This peer did not give the payload."""


@dataclass(frozen=True, slots=True)
class Repaired:
    """What a repair found and did.

    Attributes:
        raft_id: Whose log it is.
        entries: How many the log has; all of them are whole now.
        put_back: Index of each entry that was damaged, and the Raft id of the node it came from.
    """

    raft_id: int
    entries: int
    put_back: dict[int, int] = field(default_factory=dict)


async def repair(
    config: NodeConfig, identity: NodeIdentity, on_checked: Callable[[int, int], None]
) -> Repaired:
    """Checks every entry of a node that does not run, and puts back what is damaged.

    It may be ended at any time and run again.

    Args:
        config: Settings of the node; says where its peers are.
        identity: Of the node; peers answer nobody else.
        on_checked: Called with (entries checked, entries in all) now and then.

    Raises:
        ConfigError: The settings lack a node of the ledger.
        DamagedLogError: What is damaged is not a payload, or no peer has the payload.
        StartRefusedError: The store cannot be opened, for example because the node runs.
    """
    others = config.membership(identity.genesis, identity.nodes).others(identity.raft_id)
    store = await asyncio.to_thread(
        Store.open, config.directory / DATABASE_DIRECTORY, identity, for_repair=True
    )
    try:
        async with _Peers(others, identity) as peers:
            put_back = await put_back_damaged(store, list(others), peers.ask, on_checked)
        return Repaired(config.raft_id, store.last_index, put_back)
    finally:
        await asyncio.to_thread(store.close)


async def put_back_damaged(
    store: Store, peers: Sequence[int], ask: Ask, on_checked: Callable[[int, int], None]
) -> dict[int, int]:
    """The same for an open store; returns `Repaired.put_back`.

    Raises:
        DamagedLogError: No peer has the payload of an entry.
    """
    put_back: dict[int, int] = {}
    checked, last = 0, store.last_index
    while checked < last:
        try:
            whole = await asyncio.to_thread(store.entries, checked + 1, last + 1)
            checked = whole[-1].index
        except DamagedLogError as error:
            lost = await asyncio.to_thread(store.lost_with, error.index)
            put_back |= dict.fromkeys(lost, await _put_back(store, lost, peers, ask))
            # What stands before it has been checked: entries are read in their order.
            checked = error.index
        on_checked(checked, last)
    return put_back


async def _put_back(store: Store, lost: Sequence[int], peers: Sequence[int], ask: Ask) -> int:
    """Returns the peer that had the payloads."""
    reasons = []
    for peer in peers:
        try:
            payloads = {index: await ask(peer, index) for index in lost}
        except NoAnswerError as error:
            reasons.append(f"node {peer}: {error}")
            continue
        if await asyncio.to_thread(store.put_back, payloads):
            return peer
        reasons.append(f"node {peer} has other bytes there")
    raise DamagedLogError(
        f"entry {lost[0]} of the log is damaged, and no other node gave it: {'; '.join(reasons)}",
        lost[0],
    )


class _Peers:
    """Connections to the other nodes, opened when they are needed."""

    def __init__(self, others: Mapping[int, Member], identity: NodeIdentity) -> None:
        self._others = others
        self._identity = identity
        self._hello = Hello(identity.lineage, identity.raft_id, identity.incarnation)
        self._channels: dict[int, aio.Channel] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def ask(self, peer: int, index: int) -> bytes:
        if peer not in self._channels:
            address = self._others[peer].peer_address
            self._channels[peer] = channel_to(self._identity, peer, address)
        call: aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channels[peer].unary_unary(
            f"/{SERVICE}/{ENTRY}"
        )
        metadata = self._hello.metadata()
        try:
            return await call(index_key(index), metadata=metadata, timeout=ANSWER_TIMEOUT_S)
        except aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE:
                raise NoAnswerError("does not answer") from error
            raise NoAnswerError(error.details() or error.code().name) from error
