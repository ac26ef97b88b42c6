"""The example in docs/examples/two_parties runs, and its provider serves nothing unpaid."""

import re
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import httpx
import pytest
from tests.cluster.nodes import until
from tests.earlier_clock import earlier_clock
from tests.manual import section

import tallystick as ts

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_the_example_is_paid_for_all_that_it_serves(repository_root):
    command = sys.executable, repository_root / "docs/examples/two_parties/run.py", "--keep-running"
    with ExitStack() as stack:
        behind_ns = stack.enter_context(earlier_clock())
        example = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(example.terminate)
        assert example.stdout.readline().startswith("Waiting")
        behind_ns[0] = 0
        assert [example.stdout.readline().strip() for _ in range(4)] == [
            "200 PAID UNDER A MANDATE",
            "200 PAID WITH MY OWN HOLD",
            '402 {"error":"The hold has already been used."}',
            "Paid 0.0045 USD",
        ]
        url, root = re.search(r"(http\S+) .* in (.*)", example.stdout.readline()).groups()
        headers = {"api-key": Path(root, "consumer/api-key").read_text()}
        with (
            ts.Client.from_profile(Path(root, "consumer")) as ledger,
            httpx.Client(base_url=url, headers=headers, timeout=60, trust_env=False) as provider,
        ):
            pay_flask(ledger, provider.get("/offer").json(), Path(root, "provider"))
            underpay(ledger, provider)
    assert example.returncode == 0


def pay_flask(ledger, offer, home):
    """Runs the SDK guide's Flask service, whose caller disconnects after two of three chunks."""
    text = section("guides/sdk.md", "Customers who keep their keys")
    program = re.search(r"```python\n(.*?)```", text, re.DOTALL)[1].replace("shop.", "provider.")
    (home / "app.py").write_text(program)
    before = ledger.accounts.get("consumer.usd")
    service = SimpleNamespace(
        MAX=offer["amount"],
        MODEL="echo",
        account_of=lambda _: before.account,
        answer=lambda prompt: ((prompt, f"input=1,output={count}") for count in (1, 2, 3)),
        redis=Mock(**{"set.return_value": True}),
    )
    with pytest.MonkeyPatch.context() as patched:
        patched.chdir(home)
        patched.setitem(sys.modules, "my_service", service)
        example = runpy.run_path("app.py")
        terms = ledger.cards.current(offer["provider"], "echo").terms("echo")
        hold = ledger.holds.reserve(before.account, offer["account"], offer["amount"], terms=terms)
        client, headers = example["app"].test_client(), {"hold": hold.id.hex()}
        with example["ledger"], client.post("/chat?prompt=hi", headers=headers) as response:
            chunks = response.iter_encoded()
            assert next(chunks) + next(chunks) == b"hihi"
            response.close()
            paid = before.balance - ledger.accounts.balance(before.account)
            assert paid == ledger.read_amount("0.0009 USD")
            assert client.post("/chat?prompt=hi", headers=headers).status_code == 402


def underpay(ledger, provider):
    offer = provider.get("/offer").json()
    card = ledger.cards.current(offer["provider"], "echo")

    def reserve(amount, **terms):
        accounts = "consumer.usd", offer["account"]
        return ledger.holds.reserve(*accounts, amount, terms=card.terms("echo", **terms)).id

    def call(hold):
        return provider.post("/chat?prompt=hi", headers={"hold": hold.hex()})

    (mandate,) = ledger.mandates()
    payment = {"mandate": mandate.mandate.hex()}
    with provider.stream("POST", "/chat?prompt=" + "a+" * 50, headers=payment) as stopped:
        next(stopped.iter_text())
    until(lambda: not ledger.holds.list_open("consumer.usd"), "the end of the stopped stream")
    mandated = next(x.made for x in ledger.history("consumer.usd") if x.kind is ts.Kind.RESERVE)
    assert "mandate" in call(mandated).json()["error"]
    assert call(reserve(1, overrun=ts.Overrun.DEBT, debt_limit=1)).status_code == 402
    with ThreadPoolExecutor(10) as threads:
        responses = threads.map(call, [reserve(offer["amount"])] * 10)
    assert sorted(each.status_code for each in responses) == [200] + [402] * 9
