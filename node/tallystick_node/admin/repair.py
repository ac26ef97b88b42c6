"""Offline repair of corrupt log entries with copies fetched from peers.

Each entry's term, length and SHA-256 are stored separately from its payload (storage/log.py). The
node therefore knows exactly which payloads are missing or corrupt, and accepts only the bytes that
it originally wrote, whichever peer sends them. A repair never changes a vote or an acknowledged
entry.

The vote, the terms and the end of the log are not covered by a digest and cannot be repaired this
way. A node that may have lost any of them could violate Raft's safety, so `Store.open` rejects it
here too.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, Self

import grpc
from grpc import aio

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.governance.members_file import MembersFile, file_name
from tallystick_node.config import NodeConfig
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import MAX_FRAME_BYTES, SEGMENT_BYTES, SUPPORTED_BYTES_PER_S
from tallystick_node.peers.grpc_channels import open_peer_channel
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.peers.wire import ENTRY, SERVICE, Hello
from tallystick_node.storage import Store
from tallystick_node.storage.row_encoding import index_key

ANSWER_TIMEOUT_S: Final = 10.0
# The extra time for a response that has begun to arrive.
_TRANSFER_S: Final = MAX_FRAME_BYTES / SUPPORTED_BYTES_PER_S

Ask = Callable[[int, int], Awaitable[bytes]]
"""Fetches a payload, given a peer's Raft id and a log index. Raises NoAnswerError."""


class NoAnswerError(Exception):
    """A peer did not return the requested log entry."""


@dataclass(frozen=True, slots=True)
class RepairResult:
    """The result of a successful log repair. `entries` is the number of log entries, all now
    intact.

    `put_back` maps each repaired index to the Raft id of the peer that supplied the entry.
    """

    raft_id: int
    entries: int
    put_back: dict[int, int] = field(default_factory=dict)


async def repair(
    config: NodeConfig, identity: NodeIdentity, on_checked: Callable[[int, int], None]
) -> RepairResult:
    """Checks a stopped node's log and replaces corrupt entries with peers' copies.

    It can safely be interrupted and run again. `on_checked` is called periodically with (entries
    checked, total entries).

    Raises:
        ConfigError: A node of the ledger is missing from the settings.
        DamagedLogError: The corruption is not in a payload, or no peer has the payload.
        StartRefusedError: The store cannot be opened, for example because the node is running.
    """
    others = await asyncio.to_thread(peer_addresses, config, identity)
    store = await asyncio.to_thread(
        Store.open, config.directory / DATABASE_DIRECTORY, identity, for_repair=True
    )
    try:
        async with PeerChannels(others, identity) as peers:
            put_back = await repair_entries(store, list(others), peers.fetch_entry, on_checked)
        return RepairResult(config.raft_id, store.last_index, put_back)
    finally:
        await asyncio.to_thread(store.close)


def peer_addresses(config: NodeConfig, identity: NodeIdentity) -> dict[int, list[str]]:
    """Returns the addresses to try for each peer in the newest membership in the directory."""
    genesis = identity.genesis
    given = newest = config.membership(genesis, identity.nodes)
    saved: Mapping[int, str] = {}
    path = config.directory / file_name(genesis.ledger_id)
    # The file is missing until the first change, and may be as corrupt as the log.
    with suppress(OSError, ValueError, LedgerError):
        file = MembersFile.parse(path.read_text(encoding="utf-8"))
        proved, saved = file.verify(genesis).newest, file.addresses
        newest = proved if proved.number > given.number else given
    found = {}
    for raft_id, member in newest.others(identity.raft_id).items():
        address = saved.get(raft_id, "").partition(" ")[0]
        addresses = (
            *config.peer_addresses(replace(member, peer_address=address)),
            *config.peer_addresses(given.members.get(raft_id, member)),
        )
        found[raft_id] = list(dict.fromkeys(addresses))
    return found


async def repair_entries(
    store: Store, peers: Sequence[int], ask: Ask, on_checked: Callable[[int, int], None]
) -> dict[int, int]:
    """Repairs corrupt entries and returns the source peer for each repaired index.

    Raises:
        DamagedLogError: No peer has the payload of a corrupt entry.
    """

    async def write(payloads: Mapping[int, bytes]) -> bool:
        return await asyncio.to_thread(store.restore_payloads, payloads)

    put_back: dict[int, int] = {}
    checked, last = store.base_index, store.last_index
    while checked < last:
        try:
            whole = await asyncio.to_thread(store.entries, checked + 1, last + 1)
            checked = whole[-1].index
        except DamagedLogError as error:
            lost = await asyncio.to_thread(store.indexes_to_repair, error.index)
            put_back |= dict.fromkeys(lost, await restore_from_peers(peers, lost, ask, write))
            # Entries are read in order, so all earlier ones have been checked.
            checked = error.index
        on_checked(checked, last)
    return put_back


async def restore_from_peers(
    peers: Sequence[int],
    lost: Sequence[int],
    ask: Ask,
    put_back: Callable[[Mapping[int, bytes]], Awaitable[bool]],
) -> int:
    """Fetches the `lost` entries from the first peer with matching copies, restores them and
    returns that peer's id.

    `put_back` must verify the payloads, and return whether it accepted them.

    Raises:
        DamagedLogError: No peer has matching copies.
    """
    reasons = []
    for peer in peers:
        try:
            payloads = await _fetch(peer, lost, ask)
        except NoAnswerError as error:
            reasons.append(f"node {peer}: {error}")
            continue
        if await put_back(payloads):
            return peer
        reasons.append(f"node {peer} has a different entry at that index")
    raise DamagedLogError(
        f"log entry {lost[0]} is corrupt, and no peer supplied a valid copy: "
        f"{'; '.join(reasons) or 'the ledger has no other node'}",
        lost[0],
    )


async def _fetch(peer: int, indexes: Sequence[int], ask: Ask) -> dict[int, bytes]:
    payloads, size_bytes = dict[int, bytes](), 0
    for index in indexes:
        payloads[index] = await ask(peer, index)
        size_bytes += len(payloads[index])
        if size_bytes > SEGMENT_BYTES + MAX_FRAME_BYTES:
            raise NoAnswerError("its response exceeds the maximum size of a log segment")
    return payloads


class PeerChannels:
    """Lazily opened gRPC channels for fetching log entries from peers."""

    def __init__(self, others: dict[int, list[str]], identity: NodeIdentity) -> None:
        self._others = others
        self._identity = identity
        self._hello = Hello(identity.restore_epoch, identity.raft_id, identity.incarnation)
        self._channels: dict[tuple[int, str], aio.Channel] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def fetch_entry(self, peer: int, index: int) -> bytes:
        reasons = []
        for address in self._others[peer]:
            try:
                payload = await self._fetch_from_address(peer, address, index)
            except NoAnswerError as error:
                reasons.append(f"{error} ({address})")
            else:
                self._others[peer] = [address]
                return payload
        raise NoAnswerError(", ".join(reasons) or "no address is known")

    async def _fetch_from_address(self, peer: int, address: str, index: int) -> bytes:
        if (peer, address) not in self._channels:
            self._channels[peer, address] = open_peer_channel(self._identity, peer, address)
        # Only a streaming call reports the response's headers before its body.
        method: aio.UnaryStreamMultiCallable[bytes, bytes]
        method = self._channels[peer, address].unary_stream(f"/{SERVICE}/{ENTRY}")
        max_s = ANSWER_TIMEOUT_S + _TRANSFER_S
        call = method(index_key(index), metadata=self._hello.metadata(), timeout=max_s)
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                await call.initial_metadata()
            payload = await call.read()
        except TimeoutError as error:
            raise NoAnswerError(f"no response within {ANSWER_TIMEOUT_S:g} s") from error
        except aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE:
                raise NoAnswerError("unreachable") from error
            raise NoAnswerError(error.details() or error.code().name) from error
        finally:
            call.cancel()
        if not isinstance(payload, bytes):
            raise NoAnswerError("its response has no entry")
        return payload
