"""Who the nodes of the ledger were and are, as a client learns it from the nodes themselves.

Theory of operation
-------------------
Nodes join and leave. Each such step is proved by the nodes before it (`tallystick_ledger.
members_file`), so a client that trusts the genesis can take news from any node:

1. It asks the presumed leader and one more node, by chance, what has happened since. So no single
   node can keep that from it for long. A node can leave out the newest steps, and those about TLS
   authorities.
2. Where somebody joined or moved, it visits all nodes of today. Addresses are only hints: an
   address counts once a node has answered there with the certificate that names it.
3. With the addresses of a majority, these nodes are asked first, and they are those that confirm
   each other's answers. Configured endpoints stay as a last resort.
4. It trusts TLS authorities that operators have added by an order, and none that they have ended.

Nothing ever takes a step back: the history that is known can only be continued. A client does this
by itself when a node names a leader that nobody has configured. One that was made from a profile
does it whenever it is used, and keeps what it has learned beside the profile. So it still finds the
ledger when all nodes that the profile names have gone.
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
    "The client knows the ledger's id, not its genesis, which names the nodes' keys."
)


@dataclass(frozen=True, slots=True)
class _Update:
    """What a node said, verified; `addresses` and `certificates` are its word."""

    file: MembersFile
    history: History


class MembershipTracker:
    """What one client knows of the nodes."""

    def __init__(
        self, genesis: Genesis | None, pool: NodePool, surroundings: Environment, path: Path | None
    ) -> None:
        """Reads what was kept; asks nobody yet.

        Args:
            genesis: Of the ledger; None for a client that has only the ledger's id.
            pool: Its nodes.
            surroundings: Chance.
            path: Where to keep what is learned; None to forget it.

        Raises:
            ConfigurationError: The file there cannot be used.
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
        """Who the nodes were at each size of the log, as far as this client has heard.

        Raises:
            ConfigurationError: The client was not given the genesis.
        """
        return self._news.history

    @property
    def file(self) -> MembersFile:
        """The same with its proof, and where the nodes are; errors are those of `history`."""
        return self._news.file

    @property
    def _news(self) -> _Update:
        if self._known is None:
            raise ConfigurationError(
                _NO_GENESIS,
                advice="Pass the genesis to the client, or name its file in the profile.",
            )
        return self._known

    def look(self, finisher: BackgroundTasks) -> None:
        """Begins to ask what is new, if that may be: `finisher` sees to it."""
        if self._path is None and not self._pool.has_news:
            return
        try:
            now_s = asyncio.get_running_loop().time()
        except RuntimeError:  # somebody prepares a reading that begins later
            return
        is_due = self._path is not None and now_s - self._looked_s >= limits.MEMBERS_EVERY_S
        if self._known is not None and (is_due or self._pool.has_news):
            self._looked_s, self._pool.has_news = now_s, False
            finisher.start(self.refresh(), "Asking who the nodes are")

    async def refresh(self) -> History:
        """Asks the nodes what has happened since; returns what is known then.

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
        """Whether this client has learned all that before, and found all nodes there."""
        known, said = _places(self._news), _places(news)
        return (
            _length(news) <= _length(self._news)
            and known.keys() == self.history.newest.voters
            and {*news.file.certificates} <= {*self.file.certificates}
            and all(each[0] in said.get(raft_id, ()) for raft_id, each in known.items())
        )

    async def _visit(self, news: _Update) -> None:
        """Asks all nodes of today, and keeps what they prove."""
        places = [(raft_id, each) for raft_id, few in _places(news).items() for each in few]
        heard = await asyncio.gather(*(self._meet(*place) for place in places))
        met = {place: each for place, each in zip(places, heard, strict=True) if each}
        newest = max((news, *met.values()), key=_length)
        if not newest.history.continues(self.history):
            return  # another call has learned more meanwhile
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
            with suppress(OSError, TallystickError):  # a profile may be for reading only
                await asyncio.to_thread(keep, self._path, file)

    def _prefer(self) -> None:
        """Has the pool ask the nodes of today first, if most of them are known, and trust them."""
        places = {each[0]: f"node-{raft_id}" for raft_id, each in _places(self._news).items()}
        if self.history.newest.number and len(places) >= self.history.newest.majority:
            self._pool.learn(places)
        if self.file.steps:
            self._pool.trust(lambda tls: authorities(tls, self.file, self.history))

    async def _meet(self, raft_id: int, address: str) -> _Update | None:
        """Asks at an address, if the node with this id answers there."""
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
        """Asks a node for all steps that follow; None if it does not answer, or lies."""
        known = self._news
        with suppress(TallystickError, LedgerError, NotConnected, grpc.aio.AioRpcError):
            await node.connect(within_s)
            with suppress(ProofError):
                return await _read(node, known)
            # Whoever told this client what it knows may have left out a TLS authority.
            genesis = known.history.genesis
            whole = await _read(node, _Update(MembersFile(genesis), History.from_genesis(genesis)))
            return whole if whole.history.continues(known.history) else None
        return None


async def _read(node: Node, known: _Update) -> _Update:
    """Returns what a node adds to what is known; raises ProofError if it does not follow."""
    file, history = known.file, known.history
    while True:
        request = ledger_pb2.GetMembersRequest(behind=len(file.steps)).SerializeToString()
        answer = await node.ask(GET_MEMBERS, request, None, limits.MEMBERS_TIMEOUT_S)
        steps = tuple(map(SignedReceipt.parse, answer.steps))
        history = history.extended(steps)
        said = answer.addresses.items()  # more than operators can order would be an attack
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
    """Where clients find each voter, by the file; none that nobody has said."""
    said = {each: news.file.addresses.get(each, "") for each in sorted(news.history.newest.voters)}
    return {raft_id: text.split(" ")[1:] for raft_id, text in said.items() if " " in text}
