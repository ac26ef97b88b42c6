"""Cross-ledger payments with real nodes, and relayers that are honest, absent or hostile."""

import asyncio
import io
import itertools
import json
import random
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.client.cross_ledger.introduction_samples import KEY
from tests.client.spelled_amounts import spelled
from tests.client.whole_command import output_of, run, tallystick
from tests.cluster.fake_agent import MARGIN_S, TwoLedgers, ok, status, world_in
from tests.stalls import with_short_life

from tallystick import (
    AsyncClient,
    Client,
    InvalidArgument,
    NoRoute,
    PaymentExpired,
    PaymentReturned,
    PaymentUnderWay,
    PaymentUnproved,
    ReferenceConflict,
    Scope,
    SignedReceipt,
    Signer,
    SigningKey,
    limits,
)
from tallystick.base import blocking_calls
from tallystick.cross_ledger.address_book import RemoteAddressBook, known_histories
from tallystick.cross_ledger.bridges import Bridges
from tallystick.cross_ledger.introductions import make_introduction
from tallystick.cross_ledger.route_offers import sign_offers
from tallystick_ledger.proofs.cross_ledger import verify_crossing
from tallystick_ledger.records import Reserve, ReturnReason

pytestmark = [pytest.mark.cluster, pytest.mark.extended]
REFERENCES = itertools.count(1)
PAYEE = "provider@north"
AMOUNT, PRICE, FEE = 9_000, 1_273, 23  # 90 CNY are 12.50 USD; 1 % of that is 12.5 cents
LIMIT, AT_MOST = {"at_most": 10**7}, ("--at-most", "20 USD")


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoLedgers]:
    with world_in(tmp_path_factory.mktemp("cross-ledger")) as made:
        yield made


@pytest.fixture
def world(shared: TwoLedgers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TwoLedgers:
    shared.swift.reset()
    shared.rival.reset()
    shared.rival.changes = {"fee": 50}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TALLYSTICK_PROFILE", str(shared.south))
    return shared


@pytest.fixture
def alice(world: TwoLedgers) -> Iterator[Client]:
    with Client.from_profile(world.south, key="alice") as client:
        yield client


def send(client: Client | AsyncClient, amount: int = AMOUNT, payee: str = PAYEE, **more: object):
    return client.bridges.send(payee, amount, from_account="alice.usd", **LIMIT | more)


def test_cheapest_relayer_pays_and_both_receipts_verify(world: TwoLedgers, alice: Client) -> None:
    mine, theirs = world.balances()
    routes = alice.bridges.routes(PAYEE, AMOUNT, "alice.usd")
    assert [(each.agent, each.price, each.fee) for each in routes] == [
        ("swift", PRICE, FEE),
        ("rival", PRICE + 40, FEE + 40),
    ]
    paid = send(alice)
    assert (paid.amount, paid.price, paid.fee) == (AMOUNT, PRICE, FEE)
    ledgers = alice.genesis, world.swift.there.genesis
    assert verify_crossing(paid.capture, paid.transfer, ledgers).hold == paid.hold
    assert send(alice, route=routes[1]).price == PRICE + 40
    assert world.balances() == (mine - 2 * PRICE - 40, theirs + 2 * AMOUNT)
    assert alice.bridges.outcome(paid.hold.hex(), "alice.usd").transfer.leaf == paid.transfer.leaf
    with pytest.raises(InvalidArgument, match="payee, amount or relayer"):
        send(alice, AMOUNT + 1, route=routes[0])
    with pytest.raises(InvalidArgument, match="no cross-ledger payment"):
        alice.bridges.outcome(bytes(16), "alice.usd")


def test_repeated_payment_is_found_regardless_of_relayer_responses(
    world: TwoLedgers, alice: Client
) -> None:
    once = {"idempotency_key": next(REFERENCES)}
    first, after = send(alice, **once), world.balances()
    world.swift.changes = {"fee": 999}
    with Client.from_profile(world.south, key="alice") as again:
        assert send(again, **once).hold == first.hold
    for silent in (False, True):
        if silent:
            world.swift.answers = world.rival.answers = {"offers": lambda _: status(503)}
        with Client.from_profile(world.south, key="alice") as again:
            found = send(again, **once)
            assert (found.hold, found.price, found.fee) == (first.hold, PRICE, None)
            for other in ({"amount": AMOUNT + 1}, {"payee": "other@north"}):
                with pytest.raises(ReferenceConflict, match="different payee or amount"):
                    send(again, **once, **other)
    assert world.balances() == after


def test_reference_of_an_ordinary_hold_raises_reference_conflict(alice: Client) -> None:
    once = {"idempotency_key": next(REFERENCES)}
    alice.holds.reserve("alice.usd", "swift.usd", 5, expires_in_s=3_600, **once)
    with pytest.raises(ReferenceConflict, match="a different request"):
        send(alice, **once)


@pytest.mark.parametrize("reason", [ReturnReason.PAYEE_REFUSES, 999])
def test_returned_payment_reports_the_reason_and_restores_balances(
    world: TwoLedgers, alice: Client, reason: int
) -> None:
    world.swift.does, before = reason, world.balances()
    once = {"idempotency_key": next(REFERENCES)}
    for _ in range(2):
        with pytest.raises(PaymentReturned) as raised:
            send(alice, **once)
        assert raised.value.reason == reason
        assert type(raised.value.reason) is type(reason)
        world.swift.does = "pay"
    assert world.balances() == before


def test_slow_relayer_leaves_the_payment_pending(
    world: TwoLedgers, alice: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = Bridges.begin

    async def begin_without_deadline(*arguments, **options):
        return await begin(*arguments, **options | {"deadline_s": None})

    monkeypatch.setattr(Bridges, "begin", begin_without_deadline)
    world.swift.does = "nothing"
    with pytest.raises(PaymentUnderWay, match="Do not pay again") as raised:
        send(alice, deadline_s=0.5)
    assert not raised.value.retryable  # it has no idempotency key
    hold = raised.value.hold
    said = tallystick("outcome", "alice.usd", hold.hex(), exit_code=4)
    assert f"Check later with: tallystick outcome alice.usd {hold.hex()}" in said
    record = next(each.record for each in alice.history("alice.usd") if each.made == hold)
    assert isinstance(record, Reserve)
    blocking_calls.run(world.swift.settle(hold, record))
    assert alice.bridges.outcome(hold, raised.value.account, deadline_s=0).price == PRICE


def test_expired_hold_raises_payment_expired(world: TwoLedgers, alice: Client) -> None:
    world.swift.does, world.swift.changes = "nothing", {"margin_s": 0}
    before = world.balances()
    with pytest.raises(PaymentExpired) as raised:
        asyncio.run(with_short_life(lambda x: asyncio.to_thread(send, alice, patience_s=x)))
    with pytest.raises(PaymentExpired):
        alice.bridges.outcome(raised.value.hold, "alice.usd")
    assert world.balances() == before


def test_partly_captured_payment_is_not_reported_as_returned(
    world: TwoLedgers, alice: Client
) -> None:
    world.swift.does = "take a part"
    with pytest.raises(PaymentUnproved, match="did not identify a transfer"):
        send(alice)


def test_capture_without_valid_proof_raises_payment_unproved(
    world: TwoLedgers, alice: Client
) -> None:
    earlier = send(alice)

    def forged(text: str) -> bytes:
        receipt = SignedReceipt.parse(text)
        return ok(text.replace(f"index {receipt.leaf_index}", f"index {receipt.leaf_index - 1}"))

    world.swift.answers = {"receipts": lambda _: status(404)}
    with pytest.raises(PaymentUnproved, match="HTTP status 404") as raised:
        send(alice)
    assert raised.value.capture is not None
    for answer, why in (
        (forged, "sent an invalid receipt"),
        (lambda _: ok("\x1b[2J\n"), "sent an invalid receipt"),
        (lambda _: ok(earlier.transfer.encode()), "two receipts do not match"),
        (lambda _: ok(earlier.capture.encode()), "sent an invalid receipt"),
    ):
        world.swift.answers = {"receipts": answer}
        with pytest.raises(PaymentUnproved, match=why):
            alice.bridges.outcome(raised.value.hold, "alice.usd")
    not_now = [status(503), b""]
    world.swift.answers = {"receipts": lambda text: not_now.pop() if not_now else ok(text)}
    assert alice.bridges.outcome(raised.value.hold, "alice.usd").amount == AMOUNT
    world.swift.does = "cheat"
    with pytest.raises(PaymentUnproved, match="pays 8,999 minor units, expected 9,000"):
        send(alice)


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"valid_until_ns": 1}, "has only an expired offer"),
        ({"from_ledger": bytes(32)}, "does not offer CNY"),
        ({"to_ledger": bytes(32)}, "does not offer CNY"),
        ({"from_unit": bytes(16)}, "does not offer CNY"),
        ({"to_unit": bytes(16)}, "does not offer CNY"),
        ({"agent_account": bytes(16)}, "does not offer CNY"),
        ({"most": AMOUNT - 1}, "only delivers amounts from 1.00 CNY to 89.99 CNY"),
        ({"fee": 11}, "charges 12.74 USD, more than 12.73 USD"),
        ({"margin_s": 7 * 86_400}, "on hold for up to 605,400 s"),
    ],
)
def test_unsuitable_offers_raise_no_route(
    world: TwoLedgers, alice: Client, changes: dict, why: str
) -> None:
    world.swift.changes = changes
    with pytest.raises(NoRoute, match=why):
        send(alice, via="swift", at_most=PRICE)


@pytest.mark.usefixtures("no_garbage_collection")
def test_hostile_relayer_responses_raise_no_route(
    world: TwoLedgers, monkeypatch: pytest.MonkeyPatch
) -> None:
    before, head = world.balances(), b"HTTP/1.1 200 OK\r\n"
    chunked = head + b"Transfer-Encoding: chunked\r\n\r\n"
    with Client.from_profile(world.south, key="alice") as alice:
        for answer, why in (
            (ok(sign_offers([world.swift.offer], SigningKey(bytes(32)))), "not signed by key"),
            (ok('{"\\u001b[2J\\n": 1, "\\u001b[2J\\n": 1}'), "sent invalid offers"),
            (ok("[" * 100_000), "sent invalid offers"),
            (status(302, "Location: /members/x\r\n"), "HTTP status 302"),
            (head + b"Content-Length: 999999999999\r\n\r\n", "more than"),
            (head + b"\r\n" + bytes(300_000), "more than"),
            (chunked + b"ffffff\r\n" + bytes(300_000), "more than"),
            (chunked + b"-5\r\n", "valid HTTP text"),
            (head + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", "valid HTTP text"),
            (status(100), "HTTP status 100"),
            (b"", "incomplete response"),
            (head + b"A: b\r\n" * 9_999, "valid HTTP text"),
            (head + b"\r\n\xff", "valid HTTP text"),
            (b"SSH-2.0\r\n\r\n", "valid HTTP text"),
            (head + b"Content-Length: 9\r\n\r\n", "incomplete response"),
            (None, "did not respond within"),
        ):
            if answer is None:
                monkeypatch.setattr(limits, "OFFERS_TIMEOUT_S", 0.3)
            world.swift.answers = {"offers": lambda _, answer=answer: answer}
            with pytest.raises(NoRoute, match=why) as raised:
                send(alice, via="swift")
            assert raised.value.details.isprintable()
        monkeypatch.undo()
        assert [each.agent for each in alice.bridges.routes(PAYEE, 900, "alice.usd")] == ["rival"]
        world.swift.answers = {
            "offers": lambda text: chunked + b"%x\r\n%b\r\n0\r\n\r\n" % (len(text), text.encode())
        }
        assert alice.bridges.routes(PAYEE, AMOUNT, "alice.usd", via="swift")[0].price == PRICE
    assert all(path.startswith("/offers/") for path in world.swift.asked)
    assert world.balances() == before


@pytest.mark.asyncio
@pytest.mark.parametrize("kept", [limits.MAX_ENDS_KEPT, 1])
async def test_concurrent_payments_succeed_and_share_offer_requests(
    world: TwoLedgers, monkeypatch: pytest.MonkeyPatch, kept: int
) -> None:
    monkeypatch.setattr(limits, "MAX_ENDS_KEPT", kept)
    async with AsyncClient.from_profile(world.south, key="alice") as alice:
        amounts = range(100, 120)
        begun = await alice.bridges.begin(PAYEE, 200, from_account="alice.usd", **LIMIT)
        twice = (alice.bridges.outcome(begun) for _ in range(2))
        paid = await asyncio.gather(*(send(alice, each) for each in amounts), *twice)
    assert [each.amount for each in paid] == [*amounts, 200, 200]
    assert sum(path.startswith("/offers/") for path in world.swift.asked) <= 2
    await asyncio.sleep(0)
    assert not [each for each in asyncio.all_tasks() if "_follow" in repr(each)]


@pytest.mark.asyncio
async def test_closing_the_client_leaves_the_payment_pending(world: TwoLedgers) -> None:
    world.swift.does = "nothing"
    async with AsyncClient.from_profile(world.south, key="alice") as alice:
        begun = await alice.bridges.begin(PAYEE, AMOUNT, from_account="alice.usd", **LIMIT)
        waiting = asyncio.create_task(alice.bridges.outcome(begun))
        with pytest.raises(PaymentUnderWay):
            await alice.bridges.outcome(begun, deadline_s=0.1)
    with pytest.raises(PaymentUnderWay, match="may be in progress"):
        await asyncio.wait_for(waiting, 30)


def test_spend_key_pays_without_an_address_book(world: TwoLedgers, alice: Client) -> None:
    spender = Signer(SigningKey(b"s" * 32), alice.principal)
    alice.keys.add(spender.key, Scope.SPEND)
    tls, account = (world.south / "ca.pem").read_bytes(), alice.accounts.get("alice.usd").account
    with Client(alice.endpoints, alice.genesis, tls=tls) as bare:
        for name in (PAYEE, "swift"):
            bare.bridges.introduce((world.south / f"introductions/{name}.json").read_text(), name)
        paid = bare.bridges.send(PAYEE, AMOUNT, from_account=account, signer=spender, **LIMIT)
        assert paid.price == PRICE


def test_payment_verifies_after_remote_membership_change(tmp_path: Path) -> None:
    with world_in(tmp_path) as world, Client.from_profile(world.south, key="alice") as alice:
        tallystick("cluster", "add", "--dir", world.north)
        while len(world.swift.there.endpoints) < 2:  # each lookup gives a new node half a second
            blocking_calls.run(world.swift.there.proofs.members())
        tallystick("cluster", "remove", "--node", 1, "--dir", world.north)
        world.swift.answers = {"members": lambda _: status(404)}
        with pytest.raises(PaymentUnproved, match="sent an invalid receipt") as raised:
            send(alice, via="swift")
        world.swift.answers = {}
        assert alice.bridges.outcome(raised.value.hold, "alice.usd").amount == AMOUNT
        (history,) = known_histories(world.south).values()
        assert set(history.newest.voters) == {2}


def test_the_command_shows_the_terms_and_writes_both_receipts(world: TwoLedgers) -> None:
    mine, theirs = world.balances()
    command = "transfer", "alice.usd", PAYEE
    terms = (
        "relayer swift payee gets 90.00 CNY rate 1 USD = 7.2 CNY fee 0.23 USD total 12.73 USD "
        "arrival usually within 0.25 s on hold at most 2.1 days"
    )
    assert terms in tallystick(*command, 90, "CNY", "--dry-run")
    dry = json.loads(output_of(*command, "12.50", "USD", "--dry-run", "--json"))
    assert (dry["amount"], dry["price"], dry["held_s"]) == ("8834", "1250", MARGIN_S + 600)
    assert "charges 12.73 USD" in tallystick(
        *command, 90, "CNY", "--at-most", 12, "USD", exit_code=1
    )
    assert "no unit" in tallystick(*command, 90, exit_code=2)
    assert "did you mean" in tallystick(*command[:2], "provider@nort", 9, "CNY", exit_code=2)
    tallystick(*command, 90, "CNY", "--held-days", 1, exit_code=1)
    tallystick(*command[:2], "swift.usd", 1, "USD", "--dry-run", exit_code=2)
    assert "--at-most" in tallystick(*command, 90, "CNY", exit_code=2)
    assert world.balances() == (mine, theirs)
    said = tallystick(*command, 90, "CNY", *AT_MOST)
    assert terms in said
    assert "Paid 90.00 CNY to provider@north, for 12.73 USD from alice.usd." in said
    receipts = [SignedReceipt.parse(Path(f).read_text()) for f in re.findall(r"\S+-proof", said)]
    assert verify_crossing(*receipts, (world.swift.here.genesis, world.swift.there.genesis))
    assert world.balances() == (mine - PRICE, theirs + AMOUNT)
    assert "to pay 90.00 CNY to provider@north" in tallystick("history", "alice.usd")


@pytest.mark.usefixtures("world")
def test_max_price_is_exact_to_the_minor_unit_in_any_notation() -> None:
    chance, command = random.Random(1), ("transfer", "alice.usd", PAYEE, 90, "CNY", "--dry-run")
    for steps in (PRICE, PRICE - 1) * 4:
        typed = " ".join(spelled(chance, steps, "USD", 2))
        tallystick(*command, "--at-most", typed, exit_code=int(steps < PRICE))


def test_repeating_the_payment_command_pays_once(world: TwoLedgers) -> None:
    once = "--idempotency-key", next(REFERENCES), "--json"
    command = "transfer", "alice.usd", PAYEE
    first, after = json.loads(output_of(*command, "12.50", "USD", *once)), world.balances()
    world.swift.changes = {"gets": 35}
    assert json.loads(output_of(*command, "12.50", "USD", *once)) == first | {"fee": None}
    said = tallystick(*command, 13, "USD", *once, exit_code=3)
    assert ("REFERENCE_USED" in said, first["hold"] in said) == (True, True)
    world.swift.does = ReturnReason.BUSY
    error = json.loads(run(*command, 9, "CNY", *AT_MOST, "--json").out)["error"]
    assert (error["code"], error["reason"]) == ("PAYMENT_RETURNED", "BUSY")
    tallystick("outcome", "alice.usd", error["hold"], exit_code=3)
    assert world.balances() == after


@pytest.mark.parametrize(
    ("typed", "more", "pays"),
    [("n", (), 0), ("y", (), 1), ("y", ["-y"], 0), ("n", ["-y", *AT_MOST], 1)],
)
def test_payment_command_asks_for_confirmation_on_a_terminal(
    world, monkeypatch, typed: str, more: tuple, pays: int
) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    _, theirs = world.balances()
    monkeypatch.setattr("io.StringIO", Terminal)
    monkeypatch.setattr(sys, "stdin", Terminal(f"{typed}\n"))
    ran = run("transfer", "alice.usd", PAYEE, 9, "CNY", *more)
    assert (ran.exit_code == 0, world.balances()[1]) == (pays, theirs + 900 * pays)


@pytest.fixture
def own_book(world: TwoLedgers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Returns the introductions in a copy of the payer's profile."""
    shutil.copytree(world.south, tmp_path / "copy", ignore=shutil.ignore_patterns("node-*"))
    monkeypatch.setenv("TALLYSTICK_PROFILE", str(tmp_path / "copy"))
    return tmp_path / "copy/introductions"


def test_completed_payment_is_reported_despite_other_address_book_entries(own_book: Path) -> None:
    shutil.copy(own_book / f"{PAYEE}.json", own_book / "alias@north.json")
    (own_book / "other@north.json").write_text("<<<<<<< HEAD")
    said = tallystick("transfer", "alice.usd", PAYEE, 9, "CNY", *AT_MOST)
    assert "Paid 9.00 CNY to provider@north" in said


def test_a_payee_cannot_pass_its_unit_off_as_the_payers(world: TwoLedgers, own_book: Path) -> None:
    true, before = RemoteAddressBook(own_book.parent).get(PAYEE), world.balances()
    lie = make_introduction(KEY, true.genesis, true.account, true.unit, "USD", 5, name="shop")
    for each in own_book.glob("*@*"):
        each.unlink()
    RemoteAddressBook(own_book.parent).add(PAYEE, lie)
    command = "transfer", "alice.usd", PAYEE, "12.50", "USD", "--json"
    assert "CNY with 2 decimals" in tallystick(*command, "--at-most", "1800 USD", exit_code=1)
    assert world.balances() == before
