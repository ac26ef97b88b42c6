"""The handlers of the first tutorial and of the SDK guide, against a real ledger's failures."""

import ast
import asyncio
import re
import secrets
import sys
from contextlib import ExitStack, contextmanager, suppress
from types import SimpleNamespace

import pytest
from fastapi.testclient import TestClient
from tests.manual import FENCE, run_program, section

import tallystick as ts
from tallystick_cluster import manage, testing
from tallystick_cluster.layout import ClusterLayout

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

TUTORIAL = section("getting-started.md", "When a payment fails")
GUIDE = section("guides/sdk.md", "A paid endpoint")
AMOUNT = 100_000
NOT_PAID, LATER = "This call paid nothing.", "Try again later."
PERHAPS = "Perhaps paid. Repeat the call with the same idempotency key."


@pytest.fixture(scope="module")
def ledger(tmp_path_factory):
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:  # so that one customer can overload the node
            patch.setenv("TALLYSTICK_WORK__DAILY_LOG_BYTES", str(16 * 2**20))
            running = stack.enter_context(testing.running(tmp_path_factory.mktemp("dev")))
        yield running


class Scene:
    """A new customer, who buys from the guide's endpoint or pays in the tutorial's `try` block."""

    def __init__(self, ledger, stack, monkeypatch):
        self.ledger, self._stack, self._monkeypatch = ledger, stack, monkeypatch
        self.customer = ledger.new_customer(10 * AMOUNT)
        self.account = self.customer.account
        self.owner = stack.enter_context(ledger.client(self.customer))
        self.shop = stack.enter_context(ledger.client("shop"))
        self.terms = self.shop.cards.current("shop", ledger.model).terms(ledger.model)
        self.options = {"signer": self.customer.spender}
        self.while_answering = lambda: None
        self._start_endpoint()

    def _start_endpoint(self):
        async def answer(prompt):
            yield prompt, "input=1,output=1"
            await asyncio.to_thread(self.while_answering)
            yield "!", "input=1,output=2"

        service = SimpleNamespace(MAX=AMOUNT, MODEL=self.ledger.model, answer=answer)
        service.customer_of, service.shop = lambda _: self.customer, self.shop.signer
        self._monkeypatch.setitem(sys.modules, "my_service", service)
        program = FENCE.search(GUIDE)[2].replace("my-cluster", str(self.ledger.directory))
        self.example = run_program(program)
        holds = self.example["ledger"].holds
        reserve = holds.reserve
        self._monkeypatch.setattr(
            holds, "reserve", lambda *args, **given: reserve(*args, **given | self.options)
        )
        self._http = self._stack.enter_context(TestClient(self.example["app"]))

    def post(self):
        return self._http.post("/chat?token=t&prompt=hi")

    def reserve(self):
        accounts = self.account, "shop.USD"
        return self.shop.holds.reserve(*accounts, AMOUNT, terms=self.terms, **self.options)

    def use_mandate(self, cap):
        mandate = self.owner.mandates.give(self.account, "shop", cap, expires_in_s=3_600).id
        self.options = {"signer": self.shop.signer, "mandate": mandate}
        return mandate


@pytest.fixture
def scene(ledger, monkeypatch):
    with ExitStack() as stack:
        yield Scene(ledger, stack, monkeypatch)


def handle_as_in_tutorial(payment):
    """Runs a payment in place of the tutorial's, and returns the lines that its handlers print."""
    imports, block = ast.parse(FENCE.search(TUTORIAL)[2]).body
    (attempt,) = block.body
    attempt.body, lines = ast.parse("payment()").body, []
    names = {"payment": payment, "print": lambda *words: lines.append(" ".join(words))}
    run_program(ast.unparse(ast.Module([imports, attempt], [])), **names)
    return lines


@contextmanager
def too_little_money(scene):
    scene.owner.payments.transfer(scene.account, "shop.USD", 9 * AMOUNT)
    yield


@contextmanager
def exceeded_limit(scene):
    scene.owner.limits.set(ts.LimitOf.account(scene.account), "USD", AMOUNT - 1)
    yield


@contextmanager
def exceeded_mandate(scene):
    scene.use_mandate(AMOUNT - 1)
    yield


@contextmanager
def ended_mandate(scene):
    scene.owner.mandates.end(scene.use_mandate(AMOUNT))
    yield


@contextmanager
def frozen_account(scene):
    scene.owner.accounts.freeze(scene.account)
    yield


@contextmanager
def revoked_key(scene):
    scene.owner.keys.revoke(scene.customer.spender.public_key)
    yield


@contextmanager
def overload(scene):
    """The customer uses up its daily quota of log, of which each new key takes much."""
    scene.options["deadline_s"] = 1
    with suppress(ts.Overloaded):
        for _ in range(100):
            scene.owner.keys.add(ts.SigningKey(secrets.token_bytes(32)), ts.Scope.SPEND)
    yield


@contextmanager
def no_answer(scene):
    scene.options["deadline_s"] = 1
    with scene.ledger.frozen():
        yield


@contextmanager
def no_node(scene):
    scene.options["deadline_s"] = 1
    layout = ClusterLayout.open(scene.ledger.directory)
    manage.stop_nodes(layout)
    try:
        yield
    finally:
        manage.start_all(layout, 120)


@pytest.mark.parametrize(
    ("failure", "kind", "advice", "status"),
    [
        (too_little_money, ts.FundsRefused, "Add funds", 402),
        (exceeded_limit, ts.LimitExceeded, "Wait for the limit to reset", 429),
        (exceeded_mandate, ts.MandateRefused, "larger mandate", 402),
        (ended_mandate, ts.MandateRefused, "new mandate", 402),
        (frozen_account, ts.AccountRefused, "unfreeze", 403),
        (revoked_key, ts.KeyRefused, "different key", 403),
        (overload, ts.Overloaded, LATER, 503),
        (no_answer, ts.OutcomeUnknown, PERHAPS, 503),
        (no_node, ts.ConnectionFailed, LATER, 503),
    ],
)
def test_each_failure_gets_its_advice_and_status(scene, failure, kind, advice, status):
    def pay():
        with pytest.raises(kind) as raised:
            scene.reserve()
        raise raised.value

    assert scene.post().text == "hi!"
    with failure(scene):
        lines, response = handle_as_in_tutorial(pay), scene.post()
    assert advice in lines[-1]
    assert lines[0].startswith(NOT_PAID) == (advice != PERHAPS)
    assert (response.status_code, [*response.json()]) == (status, ["error"])


def test_an_ended_hold_is_handled(scene, caplog):
    hold = scene.reserve()
    scene.shop.holds.release(hold.id)
    with pytest.raises(ts.HoldRefused) as raised:
        scene.shop.holds.capture_usage(hold.id, "input=1")
    lines = handle_as_in_tutorial(lambda: scene.shop.holds.capture_usage(hold.id, "input=1"))
    assert lines[0].startswith(NOT_PAID)
    assert "Retrieve the hold" in lines[1]
    statuses = scene.example["STATUS"]
    assert next(statuses[each] for each in statuses if isinstance(raised.value, each)) == 409

    def release():
        (row,) = scene.owner.holds.list_open(scene.account)
        scene.shop.holds.release(row.hold)

    scene.while_answering = release
    assert scene.post().text == "hi!"
    assert "The call may be unpaid." in caplog.text


def test_the_tutorials_program_prints_what_the_page_says(ledger):
    with ledger.client("shop") as shop:
        payee = shop.accounts.open("USD").hex
    program = FENCE.search(TUTORIAL)[2].replace("tallystick-cluster", str(ledger.directory))
    lines = []
    run_program(program.replace("earnings", payee), print=lambda *x: lines.append(" ".join(x)))
    assert f"`{lines[0]}`" in TUTORIAL


def test_the_tutorials_table_has_the_real_hierarchy():
    rows = re.findall(r"(?m)^\| `(\w+)` \|[^|]+\|(.*)\|$", TUTORIAL)
    parents = {getattr(ts, name): re.findall(r"`(\w+)`", children) for name, children in rows}
    assert len(parents) == 4
    for parent, children in parents.items():
        for kind in (parent, *(getattr(ts, name) for name in children)):
            assert [each for each in parents if issubclass(kind, each)] == [parent]
