"""A gateway in front of Ollama and llama-server, of which a test can stop each during a call."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import httpx
from anyio.from_thread import start_blocking_portal
from tests.apps.gateway import processes
from tests.real import ollama
from tests.real.llama import BUILD, llama_server
from tests.real.shop import RealGateway

from tallystick import Client, Signer
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import Route, issue_api_key, open_gateway

OLLAMA, LLAMA, GATEWAY = "ollama", "llama.cpp", "gateway"
CAP = 900
# In nano-USD per token. Output is almost free, so it cannot hide an overcharged prompt, and the
# last three digits of a cost are its output tokens. Only llama.cpp reports cache hits.
OUTPUT_MODULUS = 1_000
_PRICES = {
    OLLAMA: {"input": "10", "output": "0.001"},
    LLAMA: {"input": "10", "cache_read": "1", "output": "0.001"},
}
# Models with a vendor's prices, in which output matters too.
USUAL_PRICES, WITH_CACHE_PRICE = "usual prices", "cache price"
_USUAL = {"input": "3", "output": "15"}
_TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
_WAITING_CALLS = 30


def model_of(server: str, *, has_tokenizer: bool) -> str:
    return f"{server}-with-tokenizer" if has_tokenizer else server


class InterruptibleShop:
    """Starts each program when it is needed, and again after a test has stopped it."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self._addresses = dict(zip(_PRICES, free_addresses(len(_PRICES)), strict=True))
        port = self._addresses[LLAMA].rpartition(":")[2]
        options = ("--model", BUILD / "chat.gguf", "--port", port, "--parallel", "1")
        self._starters = {
            OLLAMA: partial(ollama.ollama_server, home, self._addresses[OLLAMA]),
            LLAMA: partial(llama_server, home / "llama.log", *options, "--ctx-size", "2048"),
            GATEWAY: self._start_gateway,
        }
        self._home, self._stack, self._running = home / "ledger", stack, {}
        stack.enter_context(processes.ledger(self._home, 1))
        self.gateway = self._open_gateway()

    def _open_gateway(self) -> RealGateway:
        home, routes = self._home, {}
        for server, prices in _PRICES.items():
            upstream = f"http://{self._addresses[server]}/v1"
            route = {"upstream": upstream, "model": ollama.MODEL, "prices": prices}
            for tokenizer in (None, _TOKENIZER):
                name = model_of(server, has_tokenizer=bool(tokenizer))
                routes[name] = Route(**route, max_output=CAP, tokenizer=tokenizer)
            for name, more in ((USUAL_PRICES, {}), (WITH_CACHE_PRICE, {"cache_read": "0.3"})):
                priced = route | {"prices": _USUAL | more}
                routes[f"{server}, {name}"] = Route(**priced, max_output=CAP)
        seller = Signer(processes.SHOP, processes.whose(home, "shop"))
        buyer = Signer(processes.ACME, processes.whose(home, "acme"))
        with Client.from_profile(home) as client:
            directory = home / "gateway"
            settings = {"unit": "USD", "routes": routes, "profile": home, "listen": "127.0.0.1:0"}
            open_gateway(client, directory, owner=seller, **settings)
            api_key = issue_api_key(client, directory, "acme", "acme.usd", owner=buyer)
        file = directory / "gateway.toml"
        file.write_text(f"max_abandoned = 100\nstop_after_s = 0\n{file.read_text()}")
        customer = self._stack.enter_context(Client.from_profile(home, key=buyer))
        return RealGateway("", api_key, customer)

    @contextmanager
    def _start_gateway(self) -> Iterator[RealGateway]:
        with processes.gateway(self._home, makes_test_calls=False) as (process, url):
            self.gateway.url, self.gateway.process = url, process
            yield self.gateway

    def start(self, name: str) -> None:
        if name not in self._running:
            stack = self._stack.enter_context(ExitStack())
            self._running[name] = stack, stack.enter_context(self._starters[name]()).process

    @contextmanager
    def stopping(self, name: str, signal: int) -> Iterator[None]:
        """Sends a program a signal, and makes sure after the block that it has ended."""
        stack, process = self._running.pop(name)
        with closing(stack):
            process.send_signal(signal)
            yield
            process.wait(60)

    @contextmanager
    def busy(self, server: str, body: dict) -> Iterator[None]:
        """Queues other customers' calls for a server's only slot, and cancels them afterwards."""
        url = f"http://{self._addresses[server]}/v1/chat/completions"

        async def call_all(is_sent: asyncio.Event) -> None:
            async with httpx.AsyncClient(trust_env=False, timeout=600) as http:
                calls = (http.post(url, json=body) for _ in range(_WAITING_CALLS))
                waiting = asyncio.gather(*calls, return_exceptions=True)
                is_sent.set()
                await waiting

        with start_blocking_portal() as portal:
            is_sent = asyncio.Event()
            calls = portal.start_task_soon(call_all, is_sent)
            portal.call(is_sent.wait)
            try:
                yield
            finally:
                calls.cancel()
