"""Two single-node ledgers, and a scripted relayer between them.

The relayer runs in the background loop of the blocking clients. It has no persistence or recovery,
because the tests are about the payer.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from tests.client.whole_command import tallystick
from tests.cluster.nodes import Nodes

from tallystick import AsyncClient, Client, HistoryFilter, Outcome
from tallystick.base import blocking_calls
from tallystick.cross_ledger.route_offers import RouteOffer, sign_offers
from tallystick.texts.address_book import load_book
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_cluster.manage import stop_nodes
from tallystick_ledger.proofs.cross_ledger import reference_of
from tallystick_ledger.records import Capture, CaptureSource, Kind, Release, Reserve

MARGIN_S = 2 * 86_400


def ok(body: str) -> bytes:
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body.encode()), body.encode())


def status(number: int, more: str = "") -> bytes:
    return f"HTTP/1.1 {number} No\r\n{more}Content-Length: 0\r\n\r\n".encode()


class Agent:
    """A relayer that sells 7.20 CNY per dollar, for a fee of 0.10 USD plus 1 %.

    Attributes:
        does: Its action on a hold: "pay", "nothing", "cheat" (one minor unit short), "take a part",
            or a return reason.
        changes: Overrides for its offer.
        answers: Functions that alter the honest response, by first path segment. None means no
            response.
        asked: The paths of all requests.
    """

    def __init__(self, south: Path, north: Path, name: str) -> None:
        self.here = AsyncClient.from_profile(south, key=name)
        self.there = AsyncClient.from_profile(north, key="swift")
        self._account, self._pool = f"{name}.usd", "swift.cny"
        book, other = load_book(south), load_book(north)
        ends = (self.here.ledger_id, book.account(self._account), book.unit("USD"))
        ends += (self.there.ledger_id, other.unit("CNY"))
        self._offer = RouteOffer(*ends, 5, 36, 10, 10_000, 100, 10**7, MARGIN_S, 250, 0, "CNY", 2)
        self.reset()

    def reset(self) -> None:
        self.does: str | int = "pay"
        self.changes: dict[str, object] = {}
        self.answers: dict[str, Callable[[str], bytes | None]] = {}
        self.asked: list[str] = []

    @property
    def offer(self) -> RouteOffer:
        return replace(self._offer, **{"valid_until_ns": time.time_ns() + 10**11} | self.changes)

    async def start(self) -> str:
        self._server = await asyncio.start_server(self._answer, "127.0.0.1", 0)
        self._task = asyncio.create_task(self._work())
        return f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def stop(self) -> None:
        self._server.close()
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task
        await self.here.close()
        await self.there.close()

    async def settle(self, hold: bytes, record: Reserve, does: str | int = "pay") -> None:
        if isinstance(does, int):
            await self.here.send(Release(hold, does))
        elif does == "take a part":
            draft = self.here.draft()
            draft.add(Capture(hold, 1, CaptureSource.ESTIMATED))
            draft.add(Release(hold))
            await self.here.submit(draft.seal())
        elif does != "nothing":
            to = record.destination
            amount, reference = to.amount - (does == "cheat"), reference_of(hold)
            paid = await self.there.payments.transfer(
                self._pool, to.account, amount, idempotency_key=reference
            )
            terms = record.maximum, CaptureSource.PROVIDER_REPORTED, True
            await self.here.send(Capture(hold, *terms, destination=to, delivered=paid.sequence))

    async def _work(self) -> None:
        wanted = HistoryFilter((Kind.RESERVE,), Outcome.EXECUTED)
        async with asyncio.TaskGroup() as tasks:
            async for each in self.here.history.watch(
                self._account, wanted=wanted, from_sequence=1
            ):
                if each.record.destination:
                    tasks.create_task(self.settle(each.made, each.record, self.does))

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            self.asked.append(path)
            _, what, _, *rest = path.split("/")
            if what == "offers":
                text = sign_offers([self.offer], self.here.signer.key)
            elif what == "receipts":
                text = (await self.there.proofs.receipt(self._pool, int(rest[0]))).encode()
            else:
                text = (await self.there.proofs.members()).encode()
            answer = self.answers.get(what, ok)(text)
            if answer is None:
                await reader.read()
            else:
                writer.write(answer)
                await writer.drain()
        writer.close()


@dataclass
class TwoLedgers:
    """alice.usd pays on `south`, provider.cny and other.cny are paid on `north`."""

    south: Path
    north: Path
    swift: Agent
    rival: Agent

    def balances(self) -> tuple[int, int]:
        """Returns alice's available balance and the provider's balance."""
        with (
            Client.from_profile(self.south, key="alice") as alice,
            Client.from_profile(self.north, key="provider") as provider,
        ):
            mine = alice.accounts.get("alice.usd")
            return mine.available, provider.accounts.balance("provider.cny")


@contextmanager
def world_in(home: Path) -> Iterator[TwoLedgers]:
    """Introduces provider@north, other@north, swift and the more expensive rival to `south`."""
    south, north = home / "south", home / "north"
    with ExitStack() as stack:
        clusters = []
        for each in (south, north):
            terms = GenesisParameters(origin=f"example.org/{each.name}")
            clusters.append(
                Nodes(create_cluster(each, node_count=1, now_ns=time.time_ns(), terms=terms))
            )
            # includes nodes added later
            stack.callback(lambda each=each: stop_nodes(ClusterLayout.open(each)))
            stack.callback(clusters[-1].put_away)
            clusters[-1].start()
        for nodes in clusters:
            nodes.ready()
        for where, unit, names in (
            (south, "USD", ("alice", "swift", "rival")),
            (north, "CNY", ("swift", "provider", "other")),
        ):
            first = f"{names[0]}.{unit.lower()}"
            tallystick("principal", "new", *names, "-p", where)
            tallystick("unit", "new", unit, "--issuer", names[0], "--exponent", 2, "-p", where)
            tallystick("account", "open", *names, "--unit", unit, "-p", where)
            tallystick("issue", first, "1000000", unit, "-p", where)
        agents, file = [], home / "introduction"
        for name in ("swift", "rival"):
            agents.append(Agent(south, north, name))
            url = blocking_calls.run(agents[-1].start())
            stack.callback(lambda agent=agents[-1]: blocking_calls.run(agent.stop()))
            tallystick("account", "introduce", f"{name}.usd", "--url", url, "-o", file, "-p", south)
            tallystick("introduce", file, "--as", name, "-p", south)
        for name in ("provider", "other"):
            tallystick("account", "introduce", f"{name}.cny", "-o", file, "-p", north)
            tallystick("introduce", file, "-p", south)
        yield TwoLedgers(south, north, *agents)
