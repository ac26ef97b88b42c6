"""A real shop with a mock model, whose parts a test can take away during a call.

Each call has a prompt of 10,000 tokens, of which 9,900 are cached, and 50 tokens of output. As with
most servers, the usage arrives only at the end. Amounts are in nano-USD.
"""

import json
import os
import re
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal

import httpx
import psutil
from anyio.from_thread import start_blocking_portal
from tests.apps.console.conftest import eventually
from tests.apps.gateway import fake_model
from tests.cluster.shifted_shop import ShiftedShop

from tallystick import AccountId, Client, PrincipalId, Signer, SigningKey
from tallystick.environment import Environment
from tallystick.texts.text_files import write_text
from tallystick_cluster.manage import kill_node
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.store.directory import journal_path
from tallystick_gateway.store.provider_records import read_cards
from tallystick_node.peers.identity import INCARNATION_FILE

USD = 10**9
PROMPT = [{"role": "user", "content": "word " * 9_000}]  # 10,000 tokens at the fixed rate
# A call holds about 0.136 USD.
BUDGETS = {"with a budget": "0.5", "with a tight budget": "0.2"}
_TOKEN = "0123456789abcdef" * 4
_SCRIPT = {"prompt_tokens": 10_000, "cached_tokens": 9_900, "tokens": 50, "counts": "end"}
_BANDED_ROUTE = """
[routes.banded]
upstream = "{url}"
max_output = 100
prices = {{ input = "3", cache_read = "0.3", output = "15", output_above_8000 = "20" }}
"""


def completed_cost(output_price=15):
    return 100 * 3_000 + 9_900 * 300 + 50 * output_price * 1_000


@dataclass
class Customer:
    """`own_share` is the part of each call that no grant pays. All but a trial start with 1 USD."""

    name: str
    api_key: str
    account: AccountId
    own_share: Decimal
    owner: Signer | None = None
    grant: bytes | None = None


class InterruptedShop(ShiftedShop):
    def __init__(self, home, variables=()):
        super().__init__(home)
        self.environment |= {"TALLYSTICK_GATEWAY_ADMIN_TOKEN": _TOKEN, **dict(variables)}
        self.banded_price = 20
        self._stack, self._serving, self._count = ExitStack(), ExitStack(), 0
        self._portal = self._stack.enter_context(start_blocking_portal())
        self._stack.enter_context(self._serving)
        self._http = httpx.Client(base_url=self.origin, trust_env=False, timeout=90)
        self.start_model()

    def open(self):
        super().open(self.model.url, prices="input=3,cache_read=0.3,output=15")
        super().close()
        text = re.sub("(?m)^running_usage = .*", "", self._settings.read_text())
        route = _BANDED_ROUTE.format(url=self.model.url)
        write_text(self._settings, f"stop_after_s = 1\n{text}{route}")
        assert self.start(), self.output
        self.pass_seconds(100)  # the notice period of the rate cards

        def has_bands():
            self.pass_seconds(5)
            return "_above_" in self.request("/v1/models/banded", self._api_key).text

        eventually(has_bands)

    def close(self):
        super().close()
        self._http.close()
        self._stack.close()

    @property
    def _settings(self):
        return self.shop.gateway / "gateway.toml"

    def request(self, path, key, body=None):
        method, headers = "GET" if body is None else "POST", {"Authorization": f"Bearer {key}"}
        return self._http.request(method, path, json=body, headers=headers)

    def _admin(self, path, **body):
        reply = self.request(f"/admin/v1/{path}", _TOKEN, body)
        assert reply.is_success, reply.text
        return reply.json()

    def ledger(self, key):
        """Returns a client with one of the offline keys."""
        file, clock = self.home / f"safe/{key}.key", Environment(self.now_ns)
        return Client.from_profile(self.shop.directory, key=file, surroundings=clock)

    def add_customer(self, kind):
        self._count += 1
        name = f"customer{self._count}"
        if kind == "under a mandate":
            return self._add_mandated(name)
        budget = {"monthly_limit": BUDGETS[kind]} if kind in BUDGETS else {}
        added = self._admin("customers", name=name, managed=True, **budget)
        account = AccountId(bytes.fromhex(added["account"]))
        ratio = Decimal({"on trial": "1", "with a subsidy": "0.25"}.get(kind, "0"))
        customer = Customer(name, added["api_key"], account, 1 - ratio)
        with self.ledger("treasury") as treasury, self.ledger("shop") as seller:
            if kind == "on credit":
                treasury.units.set_credit_limit("USD", account, USD)
            elif kind != "on trial":
                treasury.units.issue("USD", account, USD)
            if ratio:
                treasury.units.issue("USD", "gateway.USD", USD)
                grantee = PrincipalId(bytes.fromhex(added["principal"]))
                terms = {"ends_in_s": 14 * 86_400, "ratio": ratio}
                customer.grant = seller.grants.make("gateway.USD", grantee, USD, **terms).id
        return customer

    def _add_mandated(self, name):
        key = SigningKey(os.urandom(32))
        with self.ledger("operator") as operator, self.ledger("treasury") as treasury:
            owner = Signer(key, operator.principals.register(key).id)
            account = operator.accounts.open("USD", signer=owner).id
            treasury.units.issue("USD", account, USD)
            terms = {"expires_in_s": 30 * 86_400, "signer": owner}
            mandate = operator.mandates.give(account, "shop", USD, **terms).id
        added = self._admin(
            "keys", name=name, mandates=[mandate.hex()], customer=owner.principal.hex()
        )
        return Customer(name, added["api_key"], account, Decimal(1), owner)

    def paid_by(self, customer):
        """Returns what has left a customer's account, less what has come back as a refund."""
        if customer.owner:
            with self.ledger("operator") as client:
                return USD - client.accounts.balance(customer.account, signer=customer.owner)
        available = Decimal(self.request("/v1/balance", customer.api_key).json()["available"])
        return (USD if customer.own_share else 0) - int(available * USD)

    def charges_of(self, customer):
        """Returns the costs of a customer's calls, oldest first."""
        calls = self.request("/v1/calls", customer.api_key).json()["data"]
        return [int(Decimal(each["cost"]) * USD) for each in reversed(calls)]

    def chat(self, customer, model=""):
        body = {"model": model or self._model, "messages": PROMPT, "max_tokens": 50}
        return self.request("/v1/chat/completions", customer.api_key, body)

    @contextmanager
    def running_call(self, customer, model=""):
        """Yields a stream's remaining lines, while the model pauses after three tokens."""
        self._portal.call(self.model.goes_on.clear)
        self.model.stops_at = 3
        body = {"model": model or self._model, "messages": PROMPT, "max_tokens": 50, "stream": True}
        headers = {"x-api-key": customer.api_key}
        try:
            with self._http.stream(
                "POST", "/v1/chat/completions", json=body, headers=headers
            ) as got:
                assert got.status_code == 200, got.read()
                lines = got.iter_lines()
                assert any("w2" in each for each in lines)
                yield lines
        finally:
            self.model.stops_at = None

    def finish(self, lines):
        """Lets the model go on, and reads the stream to its end."""
        self._portal.call(self.model.goes_on.set)
        return "".join(lines)

    def wait_until_charged(self):
        eventually(lambda: not Journal(journal_path(self.shop.gateway, 0)).open_holds)

    def uncharged(self):
        return json.loads(self.run("gateway uncharged --json"))["calls"]

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def kill(self):
        """Ends the shop and all that it has started at once, as a power failure does."""
        parent = psutil.Process(self.process.pid)
        parent.suspend()
        for each in (*parent.children(recursive=True), parent):
            with suppress(psutil.NoSuchProcess):
                each.kill()
        self.process.wait()

    @contextmanager
    def without_ledger(self):
        """The shop restarts a node by itself, but only while the node has this file."""
        file = self.shop.directory / "node-1" / INCARNATION_FILE
        hidden = file.rename(self.home / "hidden")
        kill_node(self.shop.layout, 1)
        try:
            yield
        finally:
            hidden.rename(file)

    def start_model(self, port=0):
        running = self._portal.wrap_async_context_manager(fake_model.running(port=port))
        self.model = self._serving.enter_context(running)
        vars(self.model).update(_SCRIPT)

    @contextmanager
    def without_model(self):
        port, self.model.breaks_after = httpx.URL(self.model.url).port, 4
        self._serving.close()
        try:
            yield
        finally:
            self.start_model(port)

    def raise_banded_price(self):
        """Returns once the gateway has published the new card, and has read it back.

        The ledger has the card earlier. A jump of the clock at that time would skip the notice
        period, in which a gateway learns of a card.
        """
        old = f'output_above_8000 = "{self.banded_price}"'
        self.banded_price += 1
        new = f'output_above_8000 = "{self.banded_price}"'
        with self.ledger("shop") as seller, self.database() as database:
            account = seller.accounts.get("gateway.USD").account.hex()

            def stored_cards():
                return set(read_cards(database, account)[0])

            before = stored_cards()
            write_text(self._settings, self._settings.read_text().replace(old, new))
            eventually(lambda: stored_cards() - before)
