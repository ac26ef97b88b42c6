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
"""

import asyncio
import math
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import grpc.aio

from tallystick import limits
from tallystick.environment import Environment
from tallystick.errors import ConfigurationError, TallystickError
from tallystick.texts.members_files import authorities, keep, read_kept
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.nodes import GET_MEMBERS, Node, NodePool, NotConnected
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.limits import ADDRESSES_BYTES
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_proto.v1 import ledger_pb2

_NO_GENESIS: Final = (
    "The client has only the ledger ID, but needs the genesis, which lists the nodes' keys."
)


@dataclass(frozen=True, slots=True)
class _Update:
    """A verified membership history, with one node's unverified addresses and CAs."""

    file: MembersFile
    history: History


class MembershipTracker:
    """Fetches and verifies membership changes, and updates the node pool."""

    def __init__(
        self, genesis: Genesis | None, pool: NodePool, surroundings: Environment, path: Path | None
    ) -> None:
        """Loads the membership cached at `path`, or keeps it in memory if `path` is None.

        `genesis` is None if the client has only the ledger ID.

        Raises:
            ConfigurationError: The cache file is invalid.
        """
        self._genesis = genesis
        self._pool = pool
        self._environment = surroundings
        self._path = path
        self._looked_s = -math.inf
        self._known: _Update | None = None
        if genesis is not None:
            file = MembersFile(genesis) if path is None else read_kept(path, genesis)
            self._known = _Update(file, History.kept(file))
            self._prefer()

    @property
    def history(self) -> History:
        """The verified membership history.

        Raises:
            ConfigurationError: The client was not given the genesis.
        """
        return self._news.history

    @property
    def file(self) -> MembersFile:
        """The members file that proves the membership history.

        Raises the same errors as `history`.
        """
        return self._news.file

    @property
    def _news(self) -> _Update:
        if self._known is None:
            raise ConfigurationError(
                _NO_GENESIS,
                advice="Pass the genesis to the client, or set its path in the profile.",
            )
        return self._known

    def look(self, finisher: BackgroundTasks) -> None:
        """Starts a background refresh of the membership if one is due."""
        if self._path is None and not self._pool.has_news:
            return
        try:
            now_s = asyncio.get_running_loop().time()
        except RuntimeError:  # no event loop yet: the read starts later
            return
        is_due = self._path is not None and now_s - self._looked_s >= limits.MEMBERS_EVERY_S
        if self._known is not None and (is_due or self._pool.has_news):
            self._looked_s, self._pool.has_news = now_s, False
            finisher.start(self.refresh(), "Refreshing the membership")

    async def refresh(self) -> History:
        """Fetches membership changes from the nodes and returns the updated history.

        Raises:
            ConfigurationError: The client was not given the genesis.
        """
        before, addresses = self._news, self._pool.addresses
        by_chance = addresses[int(self._environment.jitter() * len(addresses))]
        asked = {self._pool.target.address, by_chance}
        heard = await self._ask_all(asked, limits.QUICK_CONNECT_S)
        heard = heard or await self._ask_all(addresses, limits.CONNECT_TIMEOUT_S)
        newest = max(heard, key=_length, default=before)
        if newest.file.steps and not self._has_known(newest):
            await self._visit(newest)
        return self.history

    async def _ask_all(self, addresses: Collection[str], within_s: float) -> list[_Update]:
        asked = (self._ask(self._pool.node(each), within_s) for each in addresses)
        answers = await asyncio.gather(*asked)
        return [each for each in answers if each is not None]

    def _has_known(self, news: _Update) -> bool:
        """Whether an update contains no new changes, certificates or addresses."""
        known, said = _places(self._news), _places(news)
        return (
            _length(news) <= _length(self._news)
            and known.keys() == self.history.newest.voters
            and {*news.file.certificates} <= {*self.file.certificates}
            and all(each[0] in said.get(raft_id, ()) for raft_id, each in known.items())
        )

    async def _visit(self, news: _Update) -> None:
        """Verifies the addresses in an update by connecting, then applies and saves it."""
        places = [(raft_id, each) for raft_id, few in _places(news).items() for each in few]
        heard = await asyncio.gather(*(self._meet(*place) for place in places))
        met = {place: each for place, each in zip(places, heard, strict=True) if each}
        newest = max((news, *met.values()), key=_length)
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
        self._known = _Update(file, newest.history)
        self._prefer()
        if self._path is not None:
            with suppress(OSError, TallystickError):  # the profile may be read-only
                await asyncio.to_thread(keep, self._path, file)

    def _prefer(self) -> None:
        places = {each[0]: f"node-{raft_id}" for raft_id, each in _places(self._news).items()}
        if self.history.newest.number and len(places) >= self.history.newest.majority:
            self._pool.learn(places)
        if self.file.steps:
            self._pool.trust(lambda tls: authorities(tls, self.file, self.history))

    async def _meet(self, raft_id: int, address: str) -> _Update | None:
        """Fetches the membership from a node, verifying its TLS identity, or returns None."""
        try:
            node = self._pool.named(address, f"node-{raft_id}")
        except ConfigurationError:
            return None
        is_urgent = len(_places(self._news)) < self.history.newest.majority
        try:
            return await self._ask(
                node, limits.CONNECT_TIMEOUT_S if is_urgent else limits.QUICK_CONNECT_S
            )
        finally:
            await node.close()

    async def _ask(self, node: Node, within_s: float) -> _Update | None:
        """Fetches and verifies one node's membership history, or returns None."""
        known = self._news
        with suppress(TallystickError, LedgerError, NotConnected, grpc.aio.AioRpcError):
            await node.connect(within_s)
            with suppress(ProofError):
                return await _read(node, known)
            # An earlier source may have omitted a CA change, so start again from the genesis.
            genesis = known.history.genesis
            whole = await _read(node, _Update(MembersFile(genesis), History.from_genesis(genesis)))
            return whole if whole.history.continues(known.history) else None
        return None


async def _read(node: Node, known: _Update) -> _Update:
    """Fetches the membership changes after `known`, or raises ProofError if invalid."""
    file, history = known.file, known.history
    while True:
        request = ledger_pb2.GetMembersRequest(behind=len(file.steps)).SerializeToString()
        answer = await node.ask(GET_MEMBERS, request, None, limits.MEMBERS_TIMEOUT_S)
        steps = tuple(map(SignedReceipt.parse, answer.steps))
        history = history.extended(steps)
        # entries longer than a proposal allows are dropped as malicious
        said = answer.addresses.items()
        file = replace(
            file,
            steps=(*file.steps, *steps),
            addresses={each: text for each, text in said if len(text) <= ADDRESSES_BYTES},
            certificates=history.named(answer.certificates),
        )
        if not steps or len(file.steps) >= answer.step_count:
            return _Update(file, history)


def _length(news: _Update) -> int:
    return len(news.file.steps)


def _places(news: _Update) -> dict[int, list[str]]:
    """Returns the client addresses of each voter, by Raft ID."""
    said = {each: news.file.addresses.get(each, "") for each in sorted(news.history.newest.voters)}
    return {raft_id: text.split(" ")[1:] for raft_id, text in said.items() if " " in text}
