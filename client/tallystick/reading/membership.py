"""Tracks the ledger's membership on the client.

Each membership change is signed by the previous members (`tallystick_ledger.members_file`), so a
client that trusts the genesis can accept updates from any node:

1. It asks the presumed leader and one random node for new changes, so that no single node can hide
   them for long. A node can omit the latest changes, and those about TLS CAs.
2. If a node joined or moved, it contacts all current nodes. An address is only a hint until a node
   responds there with the matching certificate.
3. Once it knows a majority's addresses, it tries those nodes first and uses them for confirmation.
   The configured endpoints remain as a fallback.
4. It trusts the CAs that operators have added by proposal, and not those that they have removed.

The known history can only be extended, never rolled back. A client refreshes it when a node names
an unknown leader. A client created from a profile also refreshes it periodically and saves it next
to the profile, so it can find the ledger after all configured nodes have left.

A client that missed a CA rotation can no longer verify any node. It then fetches the changes
from all addresses without verifying the servers, because the changes prove themselves. From such a
source it takes no addresses, and only CAs that are newer than the configured ones. One honest node
that responds is enough to defeat a history that was cut short or forged with former nodes' keys.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

import grpc.aio
from google.protobuf.message import DecodeError

from tallystick import limits
from tallystick.environment import Environment
from tallystick.errors import ConfigurationError, TallystickError
from tallystick.texts.members_files import authorities, keep, read_kept, successors
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.grpc_channels import proxy_variable
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import GET_MEMBERS, Node, NotConnected
from tallystick.transport.unverified_members import get_members_unverified
from tallystick_ledger import records
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.limits import ADDRESSES_BYTES
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_proto.v1 import ledger_pb2

_Fetch = Callable[[int], Awaitable[ledger_pb2.GetMembersResponse]]
"""Fetches one page of membership changes, given the number to skip."""

_NO_GENESIS: Final = (
    "The client has only the ledger ID, but needs the genesis, which lists the nodes' keys."
)


@dataclass(frozen=True, slots=True)
class _MembershipUpdate:
    """A verified membership history, with the unverified addresses and CA certificates that one
    node reported.
    """

    file: MembersFile
    history: History


class MembershipTracker:
    """Fetches and verifies membership changes, and updates the node pool."""

    def __init__(
        self, genesis: Genesis | None, pool: NodePool, environment: Environment, path: Path | None
    ) -> None:
        """Loads the membership cached at `path`, or keeps it in memory if `path` is None.

        `genesis` is None if the client has only the ledger ID.

        Raises:
            ConfigurationError: The cache file is invalid.
        """
        self._genesis = genesis
        self._pool = pool
        self._environment = environment
        self._path = path
        self._looked_s = -math.inf
        self._reloaded_s = -math.inf
        self._fetched_s = -math.inf  # the last unverified fetch
        self._unreached: set[str] = set()  # addresses that failed despite the full timeout
        self._configured_tls = pool.tls or b""
        self._known: _MembershipUpdate | None = None
        if genesis is not None:
            file = MembersFile(genesis) if path is None else read_kept(path, genesis)
            self._known = _MembershipUpdate(file, History.kept(file))
            self._prefer()

    @property
    def history(self) -> History:
        """The verified membership history.

        Raises:
            ConfigurationError: The client was not given the genesis.
        """
        return self._current_update.history

    @property
    def file(self) -> MembersFile:
        """The members file that proves the membership history.

        Raises the same errors as `history`.
        """
        return self._current_update.file

    @property
    def _current_update(self) -> _MembershipUpdate:
        if self._known is None:
            raise ConfigurationError(
                _NO_GENESIS,
                advice="Pass the genesis to the client, or set its path in the profile.",
            )
        return self._known

    def refresh_if_due(self, background_tasks: BackgroundTasks) -> None:
        """Starts a background refresh of the membership if one is due."""
        if self._path is None and not self._pool.has_unknown_node:
            return
        try:
            now_s = asyncio.get_running_loop().time()
        except RuntimeError:  # no event loop yet: the read starts later
            return
        is_due = self._path is not None and now_s - self._looked_s >= limits.MEMBERS_EVERY_S
        if self._known is not None and (is_due or self._pool.has_unknown_node):
            is_first = self._looked_s == -math.inf
            refresh = self.refresh(
                is_quick=is_first and not self._pool.has_unknown_node,
                is_periodic=is_due and not is_first,
            )
            self._looked_s, self._pool.has_unknown_node = now_s, False
            background_tasks.start(refresh, "Refreshing the membership")

    def reload_after_failures(
        self, read_endpoints: Callable[[], Sequence[str]], background_tasks: BackgroundTasks
    ) -> None:
        """From now on, looks for new nodes in the profile and in the cache when a node fails."""

        def start_reload() -> None:
            now_s = asyncio.get_running_loop().time()
            if now_s - self._reloaded_s >= limits.RELOAD_PROFILE_EVERY_S:
                self._reloaded_s = now_s
                background_tasks.start(self._reload(read_endpoints), "Reading the profile again")

        self._pool.on_node_failure = start_reload

    async def _reload(self, read_endpoints: Callable[[], Sequence[str]]) -> None:
        with suppress(ConfigurationError):
            self._pool.add_endpoints(await asyncio.to_thread(read_endpoints))
            if self._path is not None and self._genesis is not None:
                file = await asyncio.to_thread(read_kept, self._path, self._genesis)
                history = History.kept(file)
                if len(file.steps) > len(self.file.steps) and history.continues(self.history):
                    self._known = _MembershipUpdate(file, history)
                    self._prefer()

    def start_ca_search(self, background_tasks: BackgroundTasks) -> None:
        """Starts a background search for a new CA after a failed handshake, if one is due."""
        now_s = asyncio.get_running_loop().time()
        is_due = now_s - self._fetched_s >= limits.UNVERIFIED_FETCH_EVERY_S
        if is_due and self._known is not None:
            self._fetched_s = now_s
            background_tasks.start(self._discover_ca(), "Looking for a new CA")

    async def _discover_ca(self) -> None:
        """Asks every address for the history, and adopts the longest if the rest are its start."""
        known = dict.fromkeys((*self._pool.addresses, *self._pool.configured))
        addresses = [each for each in known if not proxy_variable(each)]
        updates = [each for each in await asyncio.gather(*map(self._fetch, addresses)) if each]
        news = max(updates, key=_history_length, default=self._current_update)
        # Not just `continues`: former nodes' keys could insert a CA change into the real history.
        if any(
            news.history.steps[: _history_length(each)] != each.history.steps
            for each in (self._current_update, *updates)
        ):
            return
        offered = news.history.named(pem for each in updates for pem in each.file.certificates)
        file = replace(self.file, steps=news.file.steps, certificates=offered)
        added = successors(self._configured_tls, file, news.history)
        if not {*added} <= {*self.file.certificates}:
            certificates = news.history.named((*self.file.certificates, *added))
            self._pool.has_unknown_node = True  # for the addresses, over a verified connection
            await self._apply_update(
                _MembershipUpdate(replace(file, certificates=certificates), news.history)
            )

    async def _fetch(self, address: str) -> _MembershipUpdate | None:
        """Fetches and verifies a history from a server that is not authenticated."""
        with suppress(OSError, EOFError, ValueError, DecodeError, LedgerError):
            async with asyncio.timeout(limits.UNVERIFIED_FETCH_TIMEOUT_S):
                return await _fetch_extension(
                    partial(get_members_unverified, address), self._current_update
                )
        return None

    async def refresh(self, *, is_quick: bool = False, is_periodic: bool = False) -> History:
        """Fetches membership changes from the nodes and returns the updated history.

        `is_quick` skips new addresses that are slow to connect. Every command waits for its
        client's first refresh, which must therefore not wait for an unreachable node. No call
        waits for a periodic refresh, so `is_periodic` gives every node the full connect timeout.

        Raises:
            ConfigurationError: The client was not given the genesis.
        """
        before, addresses = self._current_update, self._pool.addresses
        by_chance = addresses[int(self._environment.jitter() * len(addresses))]
        asked = {self._pool.target.address, by_chance}
        if is_periodic:
            self._unreached.clear()
        updates = await self._query_all(asked, alternatives=() if is_periodic else addresses)
        updates = updates or await self._query_all(addresses, alternatives=addresses)
        updates = updates or await self._query_all(addresses, alternatives=())
        newest = max(updates, key=_history_length, default=before)
        if newest.file.steps and not self._has_known(newest):
            await self._verify_addresses(newest, is_quick=is_quick)
        return self.history

    async def _query_all(
        self, addresses: Collection[str], alternatives: Sequence[str]
    ) -> list[_MembershipUpdate]:
        """Queries the nodes, except those that connect much slower than one of `alternatives`."""
        asked = (
            self._fetch_history(self._pool.node(each), limits.CONNECT_TIMEOUT_S, alternatives)
            for each in addresses
        )
        answers = await asyncio.gather(*asked)
        return [each for each in answers if each is not None]

    def _has_known(self, news: _MembershipUpdate) -> bool:
        """Whether an update contains no new changes, certificates or addresses."""
        known, said = _voter_addresses(self._current_update), _voter_addresses(news)
        return (
            _history_length(news) <= _history_length(self._current_update)
            and known.keys() == self.history.newest.voters
            and {*news.file.certificates} <= {*self.file.certificates}
            and all(each[0] in said.get(raft_id, ()) for raft_id, each in known.items())
        )

    async def _verify_addresses(self, news: _MembershipUpdate, *, is_quick: bool) -> None:
        """Verifies the node addresses in a membership update by connecting to them, then applies
        and saves the update.
        """
        places = [
            (raft_id, each) for raft_id, few in _voter_addresses(news).items() for each in few
        ]
        updates = await asyncio.gather(
            *(self._fetch_from_member(*place, is_quick=is_quick) for place in places)
        )
        met = {place: each for place, each in zip(places, updates, strict=True) if each}
        newest = max((news, *met.values()), key=_history_length)
        if not newest.history.continues(self.history):
            return  # a concurrent refresh got further
        there, before = newest.history.newest.voters, self.file
        peers = {raft_id: text.split(" ")[0] for raft_id, text in news.file.addresses.items()}
        found = {raft_id: f"{peers[raft_id]} {address}" for raft_id, address in met}
        addresses = {**before.addresses, **found}
        file = replace(
            newest.file,
            addresses={raft_id: each for raft_id, each in addresses.items() if raft_id in there},
            certificates=newest.history.named((*before.certificates, *newest.file.certificates)),
        )
        await self._apply_update(_MembershipUpdate(file, newest.history))

    async def _apply_update(self, update: _MembershipUpdate) -> None:
        """Applies and saves a verified update."""
        self._known = update
        self._prefer()
        if self._path is not None:
            with suppress(OSError, TallystickError):  # the profile may be read-only
                await asyncio.to_thread(keep, self._path, update.file)

    def _prefer(self) -> None:
        places = {
            each[0]: f"node-{raft_id}"
            for raft_id, each in _voter_addresses(self._current_update).items()
        }
        if self.history.newest.number and len(places) >= self.history.newest.majority:
            self._pool.update_members(places)
        if self.file.steps:
            self._pool.update_cas(lambda tls: authorities(tls, self.file, self.history))

    async def _fetch_from_member(
        self, raft_id: int, address: str, *, is_quick: bool
    ) -> _MembershipUpdate | None:
        """Fetches the membership from a node, verifying its TLS identity, or returns None."""
        try:
            node = self._pool.node_with_tls_name(address, f"node-{raft_id}")
        except ConfigurationError:
            return None
        is_urgent = len(_voter_addresses(self._current_update)) < self.history.newest.majority
        is_patient = (is_urgent or not is_quick) and address not in self._unreached
        quick_s = max(limits.QUICK_CONNECT_S, self._pool.nearby_connect_s)
        try:
            update = await self._fetch_history(
                node, limits.CONNECT_TIMEOUT_S if is_patient else quick_s
            )
        finally:
            await node.close()
        if update is None and is_patient:
            self._unreached.add(address)
        return update

    async def _fetch_history(
        self, node: Node, within_s: float, alternatives: Sequence[str] = ()
    ) -> _MembershipUpdate | None:
        """Fetches and verifies one node's membership history, or returns None."""
        known = self._current_update
        with suppress(TallystickError, LedgerError, NotConnected, grpc.aio.AioRpcError):
            await self._pool.connect(node, within_s, alternatives)
            return await _fetch_extension(partial(_get_members, node), known)
        return None


async def _get_members(node: Node, behind: int) -> ledger_pb2.GetMembersResponse:
    request = ledger_pb2.GetMembersRequest(behind=behind).SerializeToString()
    return await node.call(GET_MEMBERS, request, None, limits.MEMBERS_TIMEOUT_S)


async def _fetch_extension(fetch: _Fetch, known: _MembershipUpdate) -> _MembershipUpdate:
    """Fetches a valid history that contains `known`, or raises ProofError."""
    with suppress(ProofError):
        return await _read(fetch, known)
    # An earlier source may have omitted a CA change, so start again from the genesis.
    genesis = known.history.genesis
    whole = await _read(
        fetch, _MembershipUpdate(MembersFile(genesis), History.from_genesis(genesis))
    )
    if not whole.history.continues(known.history):
        raise ProofError(
            "the membership history from this node lacks a change that the client already knows"
        )
    return whole


async def _read(fetch: _Fetch, known: _MembershipUpdate) -> _MembershipUpdate:
    """Fetches the membership changes after `known`, or raises ProofError if invalid."""
    file, history = known.file, known.history
    while True:
        answer = await fetch(len(file.steps))
        steps = tuple(map(SignedReceipt.parse, answer.steps))
        history = history.extended(steps)
        if any(map(_is_proved_too_late, steps)):
            raise ProofError(
                "invalid proof of a membership change: it uses a checkpoint later than the one "
                "for that change"
            )
        # entries longer than a proposal allows are dropped as malicious
        said = answer.addresses.items()
        file = replace(
            file,
            steps=(*file.steps, *steps),
            addresses={each: text for each, text in said if len(text) <= ADDRESSES_BYTES},
            certificates=history.named(answer.certificates),
        )
        if not steps or len(file.steps) >= answer.step_count:
            return _MembershipUpdate(file, history)


def _is_proved_too_late(step: SignedReceipt) -> bool:
    """Whether a MEMBERS record is proved by a later checkpoint, which a backup cannot use."""
    size = Checkpoint.parse(step.checkpoint.text).size
    return isinstance(records.decode(step.record), records.Members) and size != step.leaf_index + 1


def _history_length(news: _MembershipUpdate) -> int:
    return len(news.file.steps)


def _voter_addresses(news: _MembershipUpdate) -> dict[int, list[str]]:
    """Returns the client addresses of each voter, by Raft ID."""
    said = {each: news.file.addresses.get(each, "") for each in sorted(news.history.newest.voters)}
    return {raft_id: text.split(" ")[1:] for raft_id, text in said.items() if " " in text}
