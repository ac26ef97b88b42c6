"""A gateway with its console under the virtual clock, and what its managed customers do."""

import json
import os
import re
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager
from decimal import Decimal
from itertools import count
from unittest import mock

import httpx
from tests.accountant.ledger import DAY_S, USD, Profile, running_node
from tests.accountant.market import PLENTY, Market
from tests.accountant.model import MILLION, Accountant, Call, owner, price
from tests.apps.console.browsing import Visitor, steps
from tests.apps.gateway.processes import TALLYSTICK, gateway
from tests.cluster.shop_guide import model_server

from tallystick import Client, HistoryFilter, KeyFile, Kind, Scope, SigningKey, write_key_file
from tallystick_gateway import ApiKeys, Route, Settings
from tallystick_gateway.customers.lookup import Lookup
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store.providers import ProviderStore
from tallystick_proto.clock import PROCESS_CLOCK

SALES, FLOAT = "shop.usd-gateway", "float.usd-top-ups"
PRICES = {"input": 1_234_567_891_234, "output": 9_876_543_219_876}
_SELLERS = ("shop.usd", "city.usd", "lab.usd", "farm.usd", "float.usd")
COMMISSION_PERCENT = 10


def decimal(amount):
    return f"{Decimal(amount).scaleb(-9):f}"


class AccountedShop(Market):
    """`payments` has each top-up and debit, as the gateway lists them, with its entry."""

    def __init__(self, profile, stack, *, has_float=True):
        self.has_float = has_float
        self.profile, self.books, self.months = profile, Accountant(), []
        self.node, self.client, self.zone = profile.node, profile.client, "UTC"
        self.ids, self.key = profile.ids, profile.key
        self.api_keys, self.payments, self._numbers = {}, [], count()
        self.model = stack.enter_context(model_server())
        self.model.ignores_cap = True
        profile.open_accounts(_SELLERS)
        directory = self._set_up_gateway()
        for account in (*_SELLERS, SALES, *[FLOAT] * has_float):
            self.top_up(account)
        keys = ApiKeys(directory)
        stack.enter_context(closing(keys.database))
        self._lookup, self._database = Lookup(keys), keys.database
        _, url = stack.enter_context(gateway(profile.directory))
        self.origin = url.removesuffix("/v1")
        self._http = stack.enter_context(httpx.Client(timeout=60, trust_env=False))
        self._token = self.command("gateway new-token test --scopes all")["token"]

    def _set_up_gateway(self):
        prices = ",".join(f"{meter}={decimal(each)}" for meter, each in PRICES.items())
        offer = f"--upstream {self.model.url} --model flat --price {prices} --unit USD"
        options = f"--commission {COMMISSION_PERCENT} --listen 127.0.0.1:0 --console"
        self.command(f"gateway init {offer} {options} -k shop")
        if self.has_float:
            self.command(f"top-up init --daily '{decimal(PLENTY)} USD' -k float")
        directory, key = self.profile.directory / "gateway", SigningKey(os.urandom(32))
        self.client.keys.add(key, Scope.REGISTER)
        write_key_file(directory / "register.key", KeyFile(key, self.client.principal))
        file = directory / "gateway.toml"
        free = f'upstream = "{self.model.url}"\nmax_output = 4096\n'
        free += 'prices = {input = "free", output = "free"}'
        file.write_text(
            f'register_key = "register.key"\n{file.read_text()}\n[routes.gratis]\n{free}'
        )
        settings = Settings.load(directory)
        self.ids[SALES] = bytes.fromhex(settings.account)
        if self.has_float:
            self.ids[FLOAT] = bytes.fromhex(settings.top_up.account)
        return directory

    def command(self, line):
        return self.profile.json(f"{line} --dir {self.profile.directory / 'gateway'}")

    def request(self, path, customer="", **body):
        headers = {"authorization": f"Bearer {self.api_keys.get(customer, self._token)}"}
        method, url = "POST" if body else "GET", self.origin + path
        response = self._http.request(method, url, json=body or None, headers=headers)
        assert response.is_success, (path, response.text)
        return response

    def visit(self, customer="", role="seller"):
        """Logs in a customer, or else a role. A session does not survive a jump of the clock."""
        secret = self.api_keys.get(customer) or self.command(f"console link {role}")["url"]
        return Visitor(self.origin, secret)

    def add_customer(self, name):
        added = self.request("/admin/v1/customers", name=name, managed=True).json()
        account = f"{name}.usd"
        self.ids[account] = bytes.fromhex(added["account"])
        self.api_keys[account] = added["api_key"]
        self.profile.keys[name] = self._lookup.readers([self.ids[account]])[0].signer
        return account

    def add_unmanaged_customer(self, name):
        """Adds a customer who keeps its OWNER key, and gives the gateway only a SPEND key."""
        # In this process, the gateway's database would have the real time.
        command = [TALLYSTICK, "gateway", "add-customer", name, "--daily", "900 USD"]
        subprocess.run(command, cwd=self.profile.directory, check=True, capture_output=True)
        self.ids[f"{name}.usd"] = bytes.fromhex(
            self.request(f"/admin/v1/customers/{name}").json()["account"]
        )
        return f"{name}.usd"

    def add_provider(self, account):
        routes = {
            "own": Route(
                upstream=self.model.url, max_output=99, prices={"input": "1", "output": "1"}
            )
        }
        terms = {"unit": "USD", "commission": str(COMMISSION_PERCENT), "account": self.ids[account]}
        with Client.from_profile(self.profile.directory, key=owner(account)) as client:
            hub = self.key(SALES).principal
            file = join_hub(client, owner(account), hub, routes, **terms, owner=client.signer)
        ProviderStore(self._database).add(file)

    def _note_payment(self, kind, payer, payee, amount):
        self.books.advance_to(time.time_ns())
        self.books.move(payer, payee, amount, "other" if kind == "code" else "paid")
        self.payments.append((kind, self.books.entries[-1]))

    def credit(self, customer):
        amount, name = self.rng.randrange(500 * USD, 900 * USD), str(next(self._numbers))
        if not self.has_float:
            self.client.units.issue("USD", self.ids[customer], amount, signer=self.node.bank)
            self._note_payment("top_up", "bank", customer, amount)
            return
        payment = {"source": "bank", "payment_id": name, "amount": decimal(amount)}
        self.request("/admin/v1/credits", account=self.ids[customer].hex(), **payment)
        self._note_payment("top_up", FLOAT, customer, amount)

    def redeem(self, customer):
        created = self.visit().post("/codes", amount="10", count=1, nonce=next(self._numbers))
        code = re.search("<pre[^>]*>(.*?)</pre>", created.text)[1]
        assert self.visit(customer).post("/top-up", code=code).status_code == 303
        self._note_payment("code", FLOAT, customer, 10 * USD)

    def close(self, customer):
        """Closes a managed customer, whose unused credit returns."""
        self.command(f"gateway customer close {owner(customer)}")
        self._note_payment("return", customer, self._bank, self.books.balance(customer))

    @property
    def _bank(self):
        return FLOAT if self.has_float else SALES

    def debit(self, customer, kinds=("return", "chargeback")):
        amount, kind = self.rng.randrange(USD, 9 * USD), self.rng.choice(kinds)
        debit = {"id": str(next(self._numbers)), "kind": kind, "amount": decimal(amount)}
        self.request(f"/admin/v1/customers/{owner(customer)}/debits", **debit)
        self._note_payment(kind, customer, self._bank, amount)

    def subsidize(self, customer, pool):
        choice = self.rng.choice
        terms = {"amount": choice((3, 900)) * USD, "life_s": choice((3, 70)) * DAY_S + 5_000}
        self.grant(pool, owner(customer), choice(("0.2", "0.333333", "1")), **terms)

    def short_call(self, customer):
        return self._chat(customer, self.rng.randrange(1, 30), max_tokens=30)

    def free_call(self, customer):
        return self._chat(customer, self.rng.randrange(1, 30), max_tokens=30, model="gratis")

    def long_call(self, customer):
        """Streams more than the client asked for, so that a hold without headroom must grow."""
        return self._chat(customer, self.rng.randrange(50, 90), max_tokens=20, stream=True)

    def _chat(self, customer, output, **options):
        usage = {"input": self.rng.randrange(5, 40), "output": output}
        self.model.prompt_tokens, self.model.tokens = usage.values()
        body = {"model": "flat", "messages": [{"role": "user", "content": "Hello!"}], **options}
        reply = self.request("/v1/chat/completions", customer, **body).text
        line = next(each for each in reply.splitlines() if '"tallystick"' in each)
        charge = json.loads(line.removeprefix("data:"))["tallystick"]
        # The hold's size is the gateway's choice, which no report shows.
        holds = {"wanted": HistoryFilter((Kind.RESERVE,)), "with_conts": True, "page_size": 1}
        (hold,) = self.client.history.page(self.ids[SALES], **holds, signer=self.key(SALES)).records
        prices = PRICES if body["model"] == "flat" else dict.fromkeys(PRICES, 0)
        call = Call(customer, SALES, body["model"], prices)
        self.books.advance_to(hold.timestamp_ns)
        self.books.reserve(call, hold.record.maximum)
        # The gateway extends a hold that has become too small, and the grants add their ratio.
        self.books.extend(call, max(call.maximum, price(usage, prices)))
        self.books.capture(call, charge["receipt"], usage)
        self.books.close(call)
        assert steps(charge["cost"]) == call.cost
        return call

    def call_by_sdk(self, customer, seller):
        """Pays for one call in two captures, without the gateway."""
        call, holds = Call(customer, seller, prices={"amount": MILLION}), self.client.holds
        accounts = self.ids[customer], self.ids[seller]
        hold = holds.reserve(*accounts, 9 * USD, signer=self.key(customer))
        self.booked(hold.receipt)
        self.books.reserve(call, 9 * USD)
        first, last = sorted(self.rng.sample(range(USD, 9 * USD), 2))
        for total in (first, last):
            receipt = holds.capture(hold.id, total, final=total == last, signer=self.key(seller))
            self.books.capture(call, self.booked(receipt), {"amount": total})
        self.books.close(call)
        return call

    def refund(self, call):
        payment = self.rng.choice(call.payments)
        amount = self.rng.choice((payment.left, payment.left // 3))
        if amount:
            refund = self.client.payments.refund
            self.booked(refund(payment.number, amount, signer=self.key(call.seller)))
            self.books.refund(payment, amount)


@contextmanager
def running_shop(directory, *, has_float=True):
    with running_node(directory) as node, ExitStack() as stack:
        # Commands run in this process, which must not ignore the clock's jumps.
        stack.enter_context(mock.patch.object(PROCESS_CLOCK, "guard"))
        yield AccountedShop(Profile(node, directory / "profile"), stack, has_float=has_float)


def download(visitor, path, month, **query):
    for _ in range(20):
        if (response := visitor.get(path, month=month.name, **query)).status_code == 200:
            return response
    raise AssertionError(response.text)
