"""Measures history pages and the console's rebuild after most of the log has been sealed.

    python -m tests.apps.console.measure_sealed [CALLS]

Every call is real: 500 customers call a hub with three providers on one node.
"""

import argparse
import asyncio
import json
import os
import sqlite3
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from itertools import islice
from pathlib import Path
from statistics import median

import psutil
import uvloop
from tests.apps.console.measure import Hub
from tests.apps.gateway.measure import Market, start_model_server

from tallystick_console.reports import projection_sync as follower
from tallystick_gateway.store.encryption import SECRET_VARIABLE

CUSTOMERS, ROUNDS = 500, 5
# The calls at each end of the log that are compared: three times what the node's cache holds.
COMPARED_CALLS = 20_000


def segments(hub: Hub) -> int:
    return len(list(hub.market.home.glob("node-1/db/segments/*.segment")))


async def fill(hub: Hub, wanted: int) -> int:
    """Makes at least `wanted` calls, of which the newest `COMPARED_CALLS` are not sealed."""
    server, sealed_calls, count = hub.server, 0, 0
    while server.calls < max(wanted, sealed_calls + min(wanted, COMPARED_CALLS)):
        await server.load(5, keys=CUSTOMERS)
        if segments(hub) > count:
            sealed_calls, count = server.calls, segments(hub)
    print(f"{server.calls:,} calls, of which about {sealed_calls:,} are in {count} segments")
    return server.calls


def compare_pages(hub: Hub, calls: int) -> None:
    """Prints the node's processor time per 1,000 records, at both ends of the log in turn."""
    node = psutil.Process(json.loads((hub.market.home / "node-1/node.pid").read_text())["pid"])

    def cost_s(readers: list, count: int, *, is_sealed: bool) -> float:
        began, records = sum(node.cpu_times()[:2]), 0
        for account, signer in readers:
            options = {"oldest_first": is_sealed, "page_size": min(count, 1_000), "signer": signer}
            records += len(list(islice(hub.client.history(account, **options), count)))
        return 1_000 * (sum(node.cpu_times()[:2]) - began) / records

    payers = [hub.keys.payer_of(f"key-{number}") for number in range(40)]
    compared = 2 * min(calls, COMPARED_CALLS)  # a hold and a capture for each call
    for name, readers, count in (
        ("A provider", [(hub.accounts[0], hub.lab)], compared // 3_000 * 1_000),
        ("A customer", [(x.account, x.signer) for x in payers], compared // CUSTOMERS),
    ):
        pairs = [
            [cost_s(readers, count, is_sealed=x) for x in (False, True)] for _ in range(ROUNDS)
        ]
        new_s, old_s = map(median, zip(*pairs, strict=True))
        ratio = median(old / new for new, old in pairs)
        print(f"{name}: {new_s:.3f} s unsealed, {old_s:.3f} s sealed; ratio {ratio:.2f}")


def booked(hub: Hub) -> int:
    """Counts the calls in the console's cache, which also has both sides of the commission."""
    ids = "(SELECT number FROM id WHERE value IN (?, ?, ?, 'credit'))"
    query = f"WITH x AS {ids} SELECT count(*) FROM charge WHERE account IN x AND side IN x"
    address = f"file:{hub.server.directory / follower.FILE_NAME}?mode=ro"
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(address, uri=True)) as cache:
        return cache.execute(query, hub.accounts).fetchone()[0]
    return 0


async def rebuild(hub: Hub, calls: int) -> None:
    """Deletes the console's cache, and makes a burst of calls each second until it is rebuilt."""
    for path in hub.server.directory.glob(f"{follower.FILE_NAME}*"):
        path.unlink()
    await hub.server.restart()
    began = time.monotonic()
    while booked(hub) < calls:
        await hub.server.load(0.1, keys=CUSTOMERS)  # a failure raises
        await asyncio.sleep(0.8)
    more = hub.server.calls - calls
    while booked(hub) < calls + more:  # noqa: ASYNC110 - another process books them
        await asyncio.sleep(1)
    assert booked(hub) == calls + more
    (console,) = (x for x in hub.server.family if "tallystick_console" in x.cmdline())
    print(
        f"Rebuilt {booked(hub):,} charges in {time.monotonic() - began:.0f} s, with "
        f"{sum(console.cpu_times()[:2]):.0f} s of the console's processor time, during {more:,} "
        f"more calls (load average {os.getloadavg()[0]:.1f})"
    )
    hub.print_memory()


async def measure(market: Market, wanted: int) -> None:
    hub = await asyncio.to_thread(Hub, market)
    await asyncio.sleep(hub.ready_at - time.monotonic())
    await hub.server.restart()
    calls = await fill(hub, wanted)
    await asyncio.to_thread(hub.server.stop)
    await asyncio.to_thread(compare_pages, hub, calls)
    await rebuild(hub, calls)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("calls", type=int, nargs="?", default=200_000)
    wanted_calls = parser.parse_args().calls
    os.environ.setdefault(SECRET_VARIABLE, os.urandom(32).hex())
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        runner.run(measure(Market(stack, home, runner.run(start_model_server())), wanted_calls))
