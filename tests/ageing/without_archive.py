"""A hub and a relayer stay idle until their log has left the nodes. Then the archive fails."""

import asyncio
import random
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from unittest.mock import patch

from tests.ageing import clock, operators
from tests.ageing.archive import Archive
from tests.ageing.hub import Hub
from tests.ageing.ledger import Ledger
from tests.apps.bridge.conftest import Scene
from tests.apps.bridge.world import Company, Side, make_ledger
from tests.apps.console.browsing import Visitor

from tallystick import ArchiveUnavailable
from tallystick.base.blocking_calls import run
from tallystick.base.connection import Connection
from tallystick_cluster import manage
from tallystick_cluster.interrupts import interrupt_on_signals


class Run:
    def __init__(self, stack: ExitStack) -> None:
        clock.jump(-400 * clock.DAY_S - time.time() % clock.DAY_S)
        self.ledger = ledger = Ledger(stack, random.Random(1), node_count=1)
        operators.set_up(ledger)
        north = make_ledger(Path.cwd(), "north", 1)
        stack.callback(manage.stop_nodes, north)
        manage.start_all(north, clock.TIMEOUT_S)
        self.bridge = run(_open_bridge(ledger.directory, north.directory))
        self.hub = Hub(ledger)
        self.archive = Archive(ledger.directory, Path("archive"), "operator.audit")

    def age(self) -> None:
        ledger, hub, archive = self.ledger, self.hub, self.archive
        ledger.command("backup archive -k operator.audit")
        archive.turn_on()
        hub.start(with_auditor=False)
        old = [hub.call("acme", model).sequence for model in ("own", "joined")]
        clock.wait_for_hub(hub.has_exact_commission, "the commission")
        archive.pass_days()
        archive.catch_up()
        assert archive.first_local_sequence() > max(old)
        self.recent = hub.call("acme", "joined")
        clock.wait_for_hub(hub.has_exact_commission, "the commission")
        assert self._exported_calls() == 1  # so the console has followed its idle accounts

    def lose_archive(self) -> None:
        self.archive.directory.rename("unreachable")
        self.ledger.restart()  # which empties the nodes' caches
        try:
            self.ledger.client.history.since(
                "acme.USD", None, signer=self.ledger.auditor, deadline_s=2
            )
        except ArchiveUnavailable:
            return
        raise AssertionError("the nodes can still read the old log")

    def check_hub(self) -> None:
        hub = self.hub
        calls = [self.recent, hub.call("acme", "own"), hub.call("acme", "joined")]
        clock.wait_for_hub(hub.has_exact_commission, "the commission")
        assert self._exported_calls() == len(calls)
        page = hub.request("acme", "/v1/calls").json()
        assert [each["receipt"] for each in page["data"]] == [x.sequence for x in calls[::-1]]
        assert hub.request("globex", "/v1/calls").json()["data"] == []
        older = hub.http.get(
            f"http://{hub.address}/v1/calls?cursor={page['next_cursor']}",
            headers={"authorization": f"Bearer {hub.api_keys['acme']}"},
        )
        assert older.json()["error"]["code"] == "archive_unavailable"
        hub.stop()

    def check_reports(self) -> None:
        """Without any cache, the reports equal those that are made once the archive is back."""
        month = clock.Month.current()
        lines = (
            "bill -k lab",
            f"statement -a acme.USD --from {month.first} --to {month.end} -k acme",
        )
        with patch.object(Connection, "read_timeout_s", lambda *_: 2.0):
            reports = [*map(self.ledger.json, lines)]
        Path("unreachable").rename(self.archive.directory)
        assert reports[0]["bills"]
        assert reports == [*map(self.ledger.json, lines)], reports

    def _exported_calls(self) -> int:
        visitor = Visitor(f"http://{self.hub.address}", self.hub.api_keys["acme"])
        export = partial(visitor.get, "/calls.csv", month=str(clock.Month.current()))
        text = clock.wait_for(lambda: (x := export()).is_success and x.text, "an export")
        return len(text.splitlines()) - 1


async def _open_bridge(aged: Path, other: Path) -> Scene:
    south, north = await Side.open(aged, "EUR"), await Side.open(other, "CNY")
    payer, payee = await south.party("payer"), await north.party("payee", 0)
    return Scene(south, north, payer, payee, await Company.open(south, north))


async def _relay(scene: Scene) -> None:
    async with scene.south.client, scene.north.client, scene.agent(both_ways=True) as relayer:
        await relayer.ready()
        hold = await scene.send(700)
        async with asyncio.timeout(clock.TIMEOUT_S):
            while not (await scene.south.hold(scene.payer, hold)).captured:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        assert await scene.north.balance(scene.payee) == 700


def main() -> None:
    with interrupt_on_signals(), ExitStack() as stack:
        made = Run(stack)
        made.age()
        made.lose_archive()
        run(_relay(made.bridge))
        made.check_hub()
        made.check_reports()


if __name__ == "__main__":
    main()
