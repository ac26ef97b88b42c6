"""Measures the console's pages, `bill` and booking, with 10,000 customers, a team of 500 and a
month of charges.

    python -m tests.apps.console.measure [CHARGES ...]

The node, the hub, its console, the customers' accounts and their API keys are real. The month's
charges are synthetic history entries that are booked straight into the projection. The ledger has
only their total, as one payment to each provider, so that the balances agree. One principal owns
all three providers, so that its `bill` covers all charges.
"""

import argparse
import asyncio
import os
import re
import subprocess
import tempfile
import time
from array import array
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from statistics import median
from zoneinfo import ZoneInfo

import httpx
import uvloop
from sqlalchemy import select
from tests.apps.gateway.measure import CARD_NOTICE_S, Market, Server, start_model_server
from tests.apps.gateway.processes import MONEY, TALLYSTICK
from tests.client.statements.benchmark import AMOUNT, pages

from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.statements.cache._slim import Retention, SlimProjection
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_cli.support.report_period import FILE_NAME
from tallystick_cluster.layout import free_addresses
from tallystick_console.reports import projection_sync as follower
from tallystick_gateway import ApiKeys, Payer, open_gateway
from tallystick_gateway.api_keys import PREFIX, ApiKey, hash_of
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.settings import Console
from tallystick_gateway.store.encryption import SECRET_VARIABLE
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.schema import API_KEYS
from tallystick_ledger.records import Account, AccountOperation, Issue, NameKind

CUSTOMERS, LABS, MODELS, ROUNDS = 10_000, ("lab-a", "lab-b", "lab-c"), 8, 5
ZONE = "Asia/Shanghai"
CUSTOMER_PAGES = ["/account", "/calls", "/calls?model=model-1", "/keys", "/top-up", "/prices"]
PAGES = {
    "seller": [
        "/overview",
        *("/revenue", "/customers", "/customers?search=key-99", "/calls", "/calls?model=none"),
        *("/calls?model=model-1&provider=lab-b", "/calls?customer={large}", "/disputes", "/codes"),
        "/customers?sort=spent",
        *("/customers?search=team", "/customers/{large}", "/customers/{team}"),
        *("/statement?customer={large}", "/audit-log", "/audit-log?search=none", "/requests"),
        *(f"/requests?id={'0' * 32}", "/providers", "/own-prices", "/invitations"),
    ],
    "provider": ["/earnings", "/calls"],
    "operator": ["/health"],
    "largest customer": CUSTOMER_PAGES,
    "lead": ["/account", "/team", "/team?search=m49", "/team.csv", "/calls", "/keys", "/statement"],
    "typical customer": CUSTOMER_PAGES[:4],
}


class Hub:
    """A hub with three providers and 10,000 customers."""

    def __init__(self, market: Market) -> None:
        self.market, self.client, self.lab = market, market.client, market._register()
        directory, (address,) = market.home / "hub", free_addresses(1)
        terms = {"unit": "USD", "commission": "2", "owner": market.shop}
        own = {"profile": market.home, "listen": address, "console": Console(time_zone=ZONE)}
        open_gateway(self.client, directory, routes={}, **terms, **own)
        command = [TALLYSTICK, "gateway", "run", "--dir", str(directory)]
        self.server = market._own(Server(directory, address, command, []))
        book, routes = load_book(market.home), {"m": market.route}
        self.keys, self.unit, terms["owner"] = ApiKeys(directory), book.unit("USD"), self.lab
        for name in LABS:
            file = join_hub(self.client, name, market.shop.principal, routes, **terms)
            ProviderStore(self.keys.database).add(file)
            book.accounts[name] = AccountEntry(file.account_id, "USD")
        self.accounts = [book.accounts[name].id for name in LABS]
        self.ready_at, rows = time.monotonic() + CARD_NOTICE_S, []
        for number, payer in enumerate(self._customers()):
            self.server.keys.append(secret := PREFIX + os.urandom(32).hex())
            ids = payer.account.hex(), payer.principal.hex()
            rows.append((ApiKey(f"key-{number}", hash_of(secret), *ids), payer.signer))
            book.accounts[f"customer-{number}.usd"] = AccountEntry(payer.account, "USD")
        with self.keys.database.change() as change:
            self.keys.insert(change, rows)
        book.save()
        self.large = rows[0][0].account
        key_file = new_key_file(self.lab.key.seed, "lab", self.lab.principal)
        write_key_file(market.home / "keys" / "lab.key", key_file)

    def _customers(self) -> Iterator[Payer]:
        for payer in self.market.payers:
            opening, issuing = map(self.client.draft, (payer.signer, self.market.shop))
            for _ in range(CUSTOMERS // len(self.market.payers)):
                account = opening.add_creating(Account(AccountOperation.OPEN, self.unit))
                issuing.add(Issue(self.unit, account, 1_000 * MONEY))
                yield Payer(account, payer.principal, payer.signer)
            assert all(self.client.submit(each.seal()).ok for each in (opening, issuing))

    def book(self, charges: int) -> None:
        """Fills the console's cache, and the full cache that `bill` uses."""
        client, count = self.client, -(-charges // len(LABS))
        path, full_path = self.server.directory / follower.FILE_NAME, self.market.home / FILE_NAME
        self._skip_sequence_numbers(2 * count * len(LABS))
        texts = [f"model-{number}" for number in range(MODELS)]
        models = [client.names.register(NameKind.MODEL, x, signer=self.lab).id for x in texts]
        meters = {each.text: each.id for each in client.names(NameKind.METER, signer=self.lab)}
        used = {meters["input"]: 100, meters["output"]: 100}
        query = select(API_KEYS.c.account, API_KEYS.c.tag).order_by(API_KEYS.c.position)
        query = query.where(API_KEYS.c.name.startswith("key-"))
        with self.keys.database.connect() as connection:
            tags = {bytes.fromhex(x): bytes.fromhex(y) for x, y in connection.execute(query)}
        spent_s = 0.0
        with (
            SlimProjection(path, client.ledger_id, Retention(zone=ZONE)) as projection,
            Projection(full_path, client.ledger_id) as full,
        ):
            for turn, account in enumerate(self.accounts):
                client.units.issue("USD", account, count * AMOUNT, signer=self.market.shop)
                time.sleep(0.1)  # the last synthetic charge must be later than that record
                projection.add(account, self.lab.principal, self.unit)
                full.add(account, self.lab.principal, self.unit)
                timing = {"turn": turn, "turns": len(LABS), "zone": ZoneInfo(ZONE)}
                for page in pages(account, count, tags, models, used, **timing):
                    began = time.process_time()
                    projection.book(account, page, 0)
                    projection.trim(account)
                    spent_s += time.process_time() - began
                    full.book(account, page, 0)
                # The ledger must have the last record, or it would look restored.
                client.units.issue("USD", account, 1, signer=self.market.shop)
                last = next(client.history(account, signer=self.lab))
                projection.book(account, [last], 0)
                full.book(account, [last], 0)
            projection.compact()
        size_mb = path.stat().st_size / 1e6
        print(f"Booking: {1000 * spent_s / charges:.3f} ms a charge; {size_mb:,.0f} MB on disk")
        print(f"The cache of `bill`: {full_path.stat().st_size / 1e6:,.0f} MB")

    def _skip_sequence_numbers(self, count: int) -> None:
        """Makes real calls come after the synthetic ones."""
        payer, other = self.market.payers[:2]
        for left in range(count, 0, -50_000):
            size = min(left, 50_000)
            accounts, amounts = (payer.account * size, other.account * size), array("Q", [1] * size)
            self.client.payments.transfer_many(*accounts, amounts, signer=payer.signer)

    @contextmanager
    def browser(self, who: str) -> Iterator[httpx.Client]:
        origin = f"http://{self.server.address}"
        secret = self.server.keys[who.startswith("typical")]
        if who == "lead":
            secret = self.team_keys[0]
        elif not who.endswith("customer"):
            login = Login(Role(who), self.accounts[0].hex() if who == "provider" else "")
            secret = Logins(self.keys.database).create_link(origin, login)
        options = {"base_url": f"{origin}/console", "headers": {"origin": origin}, "timeout": 600}
        with httpx.Client(**options) as browser:
            assert browser.post("/login", data={"secret": secret}).status_code == 303
            yield browser

    def time_pages(self, rounds: int) -> None:
        for who, paths in PAGES.items():
            with self.browser(who) as browser:
                # An export waits for the real calls. A synthetic call has no page of its own.
                browser.get("/calls.csv?model=none")
                calls = re.findall(r"/console(/calls/\d+)", browser.get("/calls").text)
                for path in [*paths, *calls[:1]]:
                    seconds = [
                        get(browser, path.format(large=self.large, team=self.team))
                        for _ in range(rounds)
                    ]
                    print(f"  {who:17}{path:38}{median(seconds):6.2f} s ({max(seconds):.2f})")

    def time_exports(self) -> None:
        for who, path in ("seller", "/invoice.csv"), ("largest customer", "/calls.csv"):
            with self.browser(who) as browser:
                print(f"  {who:17}{path:38}{get(browser, path):6.2f} s")

    def time_bills(self, rounds: int) -> None:
        for arguments in [], ["customer-0"], ["--json"]:
            command, seconds = [TALLYSTICK, "bill", "-k", "lab", "--zone=UTC", *arguments], []
            for _ in range(rounds):
                began = time.monotonic()
                subprocess.run(command, cwd=self.market.home, stdout=subprocess.PIPE, check=True)
                seconds.append(time.monotonic() - began)
            name = " ".join(["bill", *arguments])
            print(f"  {name:55}{median(seconds):6.2f} s ({max(seconds):.2f})")

    def print_memory(self) -> None:
        (console,) = (x for x in self.server.family if "tallystick_console" in x.cmdline())
        peak_kb = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{console.pid}/status").read_text())[1]
        print(f"The console's peak memory: {int(peak_kb) * 1024 / 1e6:.0f} MB")


def get(browser: httpx.Client, path: str) -> float:
    """Returns the seconds that a page takes."""
    began = time.monotonic()
    while (response := browser.get(path)).status_code == 202:  # an export is being written
        pass
    assert response.status_code == 200, (path, response.status_code)
    assert "Differs from the ledger" not in response.text, path
    return time.monotonic() - began


async def during_calls(server: Server, reports: asyncio.Future) -> None:
    """Makes paid calls until the reports are done. A call that fails raises."""
    count, slowest_ms = 0, 0.0
    while not reports.done():
        figures = await server.load(1)
        count, slowest_ms = count + figures["calls/s"], max(slowest_ms, figures["slowest ms"])
    print(
        f"About {count:,.0f} paid calls, of which none failed; the slowest took {slowest_ms:.0f} ms"
    )


async def measure(market: Market, charges: int) -> None:
    began = time.process_time()
    sum(each for each in range(10**7))
    print(f"{charges:,} charges. Reference loop: {time.process_time() - began:.2f} s")
    hub = await asyncio.to_thread(Hub, market)
    hub.team, hub.team_keys = await market.team(hub.server)
    await asyncio.to_thread(hub.book, charges)
    await asyncio.sleep(hub.ready_at - time.monotonic())
    await hub.server.restart()
    await hub.server.load(1, keys=2)  # so that the newest calls are real
    await replace(hub.server, keys=hub.team_keys).load(4)  # and most members have some
    print(f"Median and slowest of {ROUNDS} (load average {os.getloadavg()[0]:.1f})")
    await asyncio.to_thread(hub.time_pages, ROUNDS)
    await asyncio.to_thread(hub.time_bills, ROUNDS)
    await asyncio.to_thread(hub.time_exports)
    print("Once more, while 16 callers keep the gateway busy")
    work = asyncio.to_thread(lambda: (hub.time_pages(1), hub.time_bills(1), hub.time_exports()))
    reports = asyncio.ensure_future(work)
    await asyncio.gather(reports, during_calls(hub.server, reports))
    hub.print_memory()


def main(options: argparse.Namespace) -> None:
    os.environ.setdefault(SECRET_VARIABLE, os.urandom(32).hex())
    for charges in options.charges:
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
            runner.run(measure(Market(stack, home, runner.run(start_model_server())), charges))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("charges", type=int, nargs="*", default=[100_000, 1_000_000])
    main(parser.parse_args())
