"""A `tallystick gateway run` process on a real node, and what the ledger says that it charged."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.apps.gateway import processes
from tests.real.llama import Usage, wait_for

from tallystick import Client, Signer
from tallystick_gateway import Route, issue_api_key, open_gateway

# USD per million tokens. As nano-USD per token they are primes, so miscounts hardly cancel out.
PRICES = {"input": "1.009", "cache_read": "0.101", "output": "4.001"}
MAX_OUTPUT = 48
# The routes, with their `max_output`. Client libraries set no cap, so a low one saves time.
_CAPS = {"smol": MAX_OUTPUT, "brief": 10, "long": 1_000, "fake": MAX_OUTPUT, "mini": 0}


def cost_nano(usage: Usage) -> int:
    return 1_009 * usage.uncached + 101 * usage.cached + 4_001 * usage.output


@dataclass
class RealGateway:
    url: str  # the gateway's, up to /v1
    api_key: str
    customer: Client
    process: subprocess.Popen | None = None
    _balance: int = processes.MONEY

    def take_charge(self) -> int:
        """Waits until no hold is open, and returns the nano-USD charged since the previous call."""
        wait_for(lambda: not self.customer.holds.list_open("acme.usd"), "all holds to be settled")
        before, self._balance = self._balance, self.customer.accounts.balance("acme.usd")
        return before - self._balance


@contextmanager
def log_proxy(upstream: str, log: Path) -> Iterator[str]:
    """Runs `tallystick log-proxy` in front of a server, and yields its URL."""
    command = [processes.TALLYSTICK, "log-proxy", "--log", log, "--upstream", upstream]
    command += ["--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
        try:
            yield proxy.stdout.readline().split()[2].rstrip(",")
        finally:
            proxy.terminate()
    assert proxy.returncode == 0


@contextmanager
def open_shop(home: Path, **upstreams: str) -> Iterator[RealGateway]:
    """Sells each upstream under its keyword, with default settings. Only `long` cancels at once."""
    routes = {}
    for name, upstream in upstreams.items():
        prices = PRICES if _CAPS[name] else {"input": PRICES["input"]}
        terms = {"max_output": _CAPS[name], "prices": prices}
        routes[name] = Route.model_validate({"upstream": upstream} | terms)
    with processes.ledger(home, 1):
        seller = Signer(processes.SHOP, processes.whose(home, "shop"))
        buyer = Signer(processes.ACME, processes.whose(home, "acme"))
        with Client.from_profile(home, key=buyer) as customer, Client.from_profile(home) as client:
            directory = home / "gateway"
            settings = {"unit": "USD", "routes": routes, "profile": home, "listen": "127.0.0.1:0"}
            open_gateway(client, directory, owner=seller, **settings)
            file = directory / "gateway.toml"
            file.write_text(f"max_abandoned = 100\n{file.read_text()}")
            api_key = issue_api_key(client, directory, "acme", "acme.usd", owner=buyer)
            with processes.gateway(home, makes_test_calls=False) as (_, url):
                yield RealGateway(url, api_key, customer)
