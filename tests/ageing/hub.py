"""A hub with its console, and the auditor's console.

`shop` runs the hub and sells by quotes. `lab` has joined it, and sells by rate cards. The customer
`acme` pays with a SPEND key, and `globex` under a mandate.
"""

import json
import shutil
import threading
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
from tests.ageing import clock
from tests.ageing.ledger import USD, Ledger
from tests.ageing.traffic import NOTICE_S
from tests.apps.console.browsing import steps

from tallystick_cluster.layout import free_addresses
from tallystick_console.reports.projection_sync import FILE_NAME as CONSOLE_CACHE
from tallystick_gateway import Route
from tallystick_gateway.cli.shared import DIRECTORY
from tallystick_gateway.hub.joining import register_prices

ZONE = "Europe/Berlin"
LOG = Path("hub.log")
_COMMISSION_PERCENT = 2
_CALLS = (("acme", "own"), ("acme", "joined"), ("globex", "own"))


class _Model(BaseHTTPRequestHandler):
    """Counts each word of the prompt as a token, and writes as many tokens as it may."""

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        prompt, output = len(request["messages"][0]["content"].split()), request["max_tokens"]
        message = {"role": "assistant", "content": "word " * output}
        choices = [{"index": 0, "message": message, "finish_reason": "length"}]
        usage = {"prompt_tokens": prompt, "completion_tokens": output}
        body = json.dumps({"object": "chat.completion", "choices": choices, "usage": usage})
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


@dataclass(frozen=True)
class Call:
    customer: str
    model: str
    sequence: int
    hold: str
    prompt_tokens: int
    completion_tokens: int


class Hub:
    """`calls` has the latest burst's calls. The first is disputed."""

    def __init__(self, ledger: Ledger) -> None:
        self.calls: list[Call] = []
        self.api_keys: dict[str, str] = {}
        self.address, self.metrics_address, self.audit_address = free_addresses(3)
        self.http = ledger.stack.enter_context(httpx.Client(timeout=90, trust_env=False))
        self.zone_end = clock.now().date() + timedelta(days=600)
        self._ledger = ledger
        self._servers = ledger.stack.enter_context(ExitStack())
        self._prices = {"own": (1, 4), "joined": (2, 6)}  # USD per million input and output tokens
        self._routed = 0
        model = ThreadingHTTPServer(("127.0.0.1", 0), _Model)
        threading.Thread(target=model.serve_forever, daemon=True).start()
        self._upstream = f"http://127.0.0.1:{model.server_port}/v1"
        for name in ("shop", "lab", "float", "acme", "globex"):
            ledger.register(name)
        self._add_providers()
        self._add_customers()
        clock.jump(NOTICE_S)

    def _add_providers(self) -> None:
        command = self._ledger.command
        terms = f"--upstream {self._upstream} --commission {_COMMISSION_PERCENT}"
        own, joined = (
            f"{terms} --model {model} --price input={prompt},output={output}"
            for model, (prompt, output) in self._prices.items()
        )
        addresses = f"--listen {self.address} --metrics {self.metrics_address}"
        command(f"gateway init {own} {addresses} --name shop --console -k shop")
        command(f"gateway join lab --hub shop {joined} -k lab")
        command("gateway add-provider lab.provider.json")
        self.float_account = self._ledger.json("top-up init --daily '500 USD' -k float")["account"]
        command(f"issue {self.float_account} '5000 USD' -k treasury")

    def _add_customers(self) -> None:
        ledger = self._ledger
        for name in ("acme", "globex"):
            ledger.open_account(name, funds=100 * USD)
        ledger.command(f"zone make {ZONE} --from 2020-01-01 --until {self.zone_end} -o zone.json")
        ledger.command("zone publish zone.json")
        mandate = ledger.json("mandate give globex.USD shop '50 USD' --days 399 -k globex")
        self.mandate = mandate["mandate"]
        for name, options in {
            "acme": f"--account acme.USD --daily '5 USD' --zone {ZONE} -k acme",
            "globex": f"--mandate {self.mandate} --customer globex -k shop",
        }.items():
            self.api_keys[name] = ledger.json(f"gateway new-key {name} {options}")["api_key"]
        self.team = ledger.json("gateway add-customer team --managed --monthly '9 USD'")["account"]
        ledger.command("gateway new-key bot --customer team --daily '1 USD'")
        self.member_tag = ledger.json("gateway keys")["api_keys"][-1]["tag"]

    def start(self, *, with_auditor: bool = True) -> None:
        audit = f"console audit --dir audit --listen {self.audit_address} -k operator.audit"
        for line in ("gateway run", audit) if with_auditor else ("gateway run",):
            self._ledger.serve(self._servers, line, LOG)

    def stop(self) -> None:
        self._servers.close()

    def stop_and_delete_caches(self) -> None:
        self.stop()
        shutil.rmtree("audit")
        (DIRECTORY / CONSOLE_CACHE).unlink()
        for path in DIRECTORY.glob(f"{CONSOLE_CACHE}*"):
            path.unlink()

    def request(self, customer: str, path: str, body: dict | None = None) -> httpx.Response:
        headers = {"authorization": f"Bearer {self.api_keys[customer]}"}
        method, url = "POST" if body else "GET", f"http://{self.address}{path}"

        def attempt() -> httpx.Response | None:
            response = self.http.request(method, url, json=body, headers=headers)
            return None if '"no_price"' in response.text else response

        response = clock.wait_for(attempt, "the hub to read the accepted prices")
        assert response.status_code == 200, f"{path} for {customer}: {response.text}"
        return response

    def metrics(self) -> str:
        return self.http.get(f"http://{self.metrics_address}/metrics").text

    def burst(self) -> None:
        ledger, month = self._ledger, clock.Month.current()
        self.api_keys["acme"] = ledger.json("gateway rotate acme")["api_key"]
        ledger.command(f"top-up credit acme '{ledger.rng.randrange(1, 50)} USD' --id bank-{month}")
        self._change_prices()
        self.calls = [self.call(*each) for each in (*_CALLS, *ledger.rng.choices(_CALLS, k=5))]
        disputes, cited = ledger.client.disputes, self.calls[0].sequence
        disputes.open(cited, 2_000, signer=ledger.keys["acme"])
        disputes.answer(cited, 1_000, signer=ledger.keys["shop"])
        clock.wait_for_hub(self.has_exact_commission, "the commission")

    def call(self, customer: str, model: str) -> Call:
        """Makes a call, and checks that it is charged at today's prices."""
        counts = self._ledger.rng.randrange(5, 200), self._ledger.rng.randrange(5, 200)
        messages = [{"role": "user", "content": "word " * counts[0]}]
        body = {"model": model, "messages": messages, "max_tokens": counts[1]}
        headers = self.request(customer, "/v1/chat/completions", body).headers
        cost = sum(1_000 * x * y for x, y in zip(counts, self._prices[model], strict=True))
        assert steps(headers["x-tallystick-cost"]) == cost, headers
        self._routed += cost if model == "joined" else 0
        sequence = int(headers["x-tallystick-receipt"])
        return Call(customer, model, sequence, headers["x-tallystick-hold"], *counts)

    def has_exact_commission(self) -> bool:
        balance = self._ledger.client.accounts.balance("lab.hub", signer=self._ledger.keys["lab"])
        return self._routed - balance == self._routed * _COMMISSION_PERCENT // 100

    def _change_prices(self) -> None:
        client, lab, rng = self._ledger.client, self._ledger.keys["lab"], self._ledger.rng
        prompt, output = self._prices["joined"] = rng.randrange(1, 9), rng.randrange(9, 30)
        prices = {"input": str(prompt), "output": str(output)}
        route = Route(upstream=self._upstream, max_output=4_096, prices=prices)
        lines = register_prices(client, {"joined": route}, "USD", lab)
        old = client.cards.current("lab", "joined").row.card
        client.cards.publish("USD", lines, effective_in_s=NOTICE_S, supersedes=old, signer=lab)
        self._ledger.command("gateway accept-provider lab")  # they may have more than doubled
        clock.jump(2 * NOTICE_S)
