"""Offers and introductions: only signed content is accepted, and names keep their meaning."""

import json
import random
from dataclasses import replace
from pathlib import Path

import pytest
from tests.client.cross_ledger.introduction_samples import HERE, KEY, THERE, THIRD, URL, made
from tests.client.whole_command import tallystick
from tests.differential.builders.raw_proposals import LEARNER
from tests.ledger.governance.membership_history import Ledger, Story, story

from tallystick import ConfigurationError, Introduction, InvalidArgument, RouteOffer, SigningKey
from tallystick.cross_ledger import introductions, route_offers, signed_json
from tallystick.cross_ledger.address_book import RemoteAddressBook, known_histories
from tallystick.profile import write_profile
from tallystick.texts.address_book import FILE_NAME, AccountEntry, AddressBook, UnitEntry
from tallystick_ledger.governance.members_file import MembersFile

__all__ = ["story"]
OFFER = RouteOffer(
    b"a" * 32, b"b" * 16, b"c" * 16, b"d" * 32, b"e" * 16, 5, 36, 9, 7, 1, 9, 5, 5, 5, "CNY", 2
)
TWINS = 3_237, 8_635  # seeds of ledger ids with the same 4-byte prefix, found by search


def signed_anew(text: str, **changes: object) -> str:
    content = json.loads(text) | changes
    del content["signature"]
    return signed_json.sign_text(content.pop("format"), content, KEY)


@pytest.fixture
def home(tmp_path: Path) -> Path:
    (tmp_path / "genesis.bin").write_bytes(HERE.encode())
    write_profile(tmp_path / "tallystick.toml", endpoints=("127.0.0.1:1",), ca=None)
    return tmp_path


def introduce(home: Path, introduction: Introduction, *more: str, exit_code: int = 0) -> str:
    (home / "file").write_text(introduction.text)
    return tallystick("introduce", home / "file", *more, "-p", home, exit_code=exit_code)


def test_offer_gives_the_largest_amount_affordable_at_a_price() -> None:
    chance = random.Random(1)
    for _ in range(2_000):
        numbers = {name: chance.randint(1, 999) for name in ("pays", "gets", "fee")}
        offer = replace(OFFER, **numbers, fee_ppm=chance.randint(0, 10**6))
        price = chance.randint(0, 9_999)
        amount = offer.amount_for(price)
        assert offer.price(amount + 1) > price
        assert not amount or offer.price(amount) <= price


@pytest.mark.parametrize(
    "changes",
    [
        {"gets": 0},
        {"fee": -1},
        {"fee": 1.0},
        {"pays": True},
        {"least": 10},
        {"to_unit": "e"},
        {"x": 1},
    ],
)
def test_invalid_offers_are_rejected(changes: dict) -> None:
    text = route_offers.sign_offers([OFFER], KEY)
    assert route_offers.read_offers(text, KEY.public_key) == [OFFER]
    wrong = signed_anew(text, offers=[json.loads(text)["offers"][0] | changes])
    with pytest.raises(InvalidArgument):
        route_offers.read_offers(wrong, KEY.public_key)


def test_each_field_of_an_introduction_is_signed() -> None:
    one = made(url=URL)
    content = json.loads(one.text)
    assert Introduction.parse(json.dumps(content, indent=8, sort_keys=True)) == one
    for name in content.keys() - {"format", "signature", "key"}:
        with pytest.raises(InvalidArgument, match="was not signed by"):
            Introduction.parse(json.dumps(content | {name: content[name] * 2 or "x"}))
    with pytest.raises(InvalidArgument, match=introductions.FORMAT):
        Introduction.parse(route_offers.sign_offers([], KEY))


@pytest.mark.parametrize(
    "changes",
    [
        {"name": "../x"},
        {"ledger_name": "a@b"},
        {"symbol": "\x1b[2J"},
        {"exponent": 19},
        {"genesis": "AAAA"},
        {"genesis": "é"},
        {"members": "{}"},
        {"url": 1},
        *({"url": f"http://{x}"} for x in ("", "u@h", "h:99999", "h/a b", "h/?q", "h\r\n", "a..b")),
        {"url": "file:///x"},
    ],
)
def test_signed_introduction_with_invalid_fields_is_rejected(changes: dict) -> None:
    with pytest.raises(InvalidArgument):
        Introduction.parse(signed_anew(made().text, **changes))


def test_introduction_cannot_reassign_an_existing_name(home: Path) -> None:
    first = made()
    said = introduce(home, first)
    assert f"fingerprint {first.fingerprint} Added shop@north." in said
    introduce(home, first)
    for other, what in (
        (made(account=b"b" * 16), "account"),
        (made(key=SigningKey(bytes(32))), "key"),
        (made(exponent=3), "unit"),
        (made(THIRD), "ledger"),
    ):
        assert other.fingerprint != first.fingerprint
        assert f"a different {what}." in introduce(home, other, "--as", "shop@north", exit_code=2)
    said = introduce(home, made(THIRD), "--as", "b@north", "--replace", exit_code=2)
    assert "the name north for a different ledger" in said
    assert RemoteAddressBook(home).payees() == {"shop@north": first}
    introduce(home, made(account=b"b" * 16), "--replace")
    assert RemoteAddressBook(home).get("shop@north").account == b"b" * 16
    assert not (home / FILE_NAME).exists()  # which earlier releases read


def test_relayer_must_be_on_the_local_ledger_and_payee_on_another(home: Path) -> None:
    units, accounts = {"CNY": UnitEntry(b"u" * 16, 2)}, {"taken": AccountEntry(b"t" * 16)}
    AddressBook(home / FILE_NAME, units, accounts).save()
    for introduction, name, why in (
        (made(), "shop", "must contain @"),
        (made(), "../a@b", "Invalid address book name"),
        (made(HERE), "shop", "no URL"),
        (made(HERE, url=URL), "shop@south", "must not contain @"),
        (made(HERE, url=URL), "taken", "a different account"),
        (made(HERE, url=URL, exponent=9), "shop", "9 decimals"),
    ):
        assert why in introduce(home, introduction, "--as", name, exit_code=2)
    # A payee must not be added as a relayer by accident, since relayers receive all payments.
    assert "for a relayer" in introduce(home, made(HERE, url=URL), exit_code=2)
    assert "as a relayer" in introduce(home, made(HERE, url=URL), "--as", "shop")
    assert "a different URL" in introduce(
        home, made(HERE, url=f"{URL}:1"), "--as", "shop", exit_code=2
    )
    assert "0 payees on other ledgers, 1 relayer." in tallystick("introduce", "-p", home)
    (home / "introductions/shop.json").write_text("{}")
    with pytest.raises(ConfigurationError, match=r"shop\.json is corrupt"):
        RemoteAddressBook(home).relayers()


def test_introduction_stores_the_ledgers_membership_history(story: Story, home: Path) -> None:
    ledger, file, *_ = story
    RemoteAddressBook(home).add("a@old", made(ledger.genesis))
    ((name, history),) = known_histories(home).items()
    assert (name, history.genesis, len(history.rosters)) == ("old", ledger.genesis, 1)
    RemoteAddressBook(home).add("b@old", made(file))
    assert known_histories(home)["old"].newest == file.verify(ledger.genesis).newest


def test_conflicting_membership_history_is_rejected(story: Story, home: Path) -> None:
    _, file, *_ = story
    forged = Ledger()
    forged.invite(9)
    other = made(MembersFile(forged.genesis, (forged.step(LEARNER, 9, 3, (1, 2)),)))
    introduce(home, made(file), "--as", "a@old")
    introduce(home, made(forged.genesis), "--as", "older@old")
    for name in ("b@old", "b@alias", "a@old"):
        assert "different nodes" in introduce(home, other, "--as", name, exit_code=2)


def test_conflicting_unit_definition_is_rejected(home: Path) -> None:
    introduce(home, made())
    said = introduce(home, made(account=b"b" * 16, exponent=4), "--as", "b@north", exit_code=2)
    assert "CNY with 4 decimals, but shop@north defines it as CNY with 2" in said


def test_ledger_with_a_colliding_id_prefix_is_rejected(home: Path) -> None:
    one, twin = (replace(THERE, random_bytes=each.to_bytes(32)) for each in TWINS)
    assert one.ledger_id[:4] == twin.ledger_id[:4]
    introduce(home, made(one))
    introduce(home, made(one), "--as", "shop@alias")
    assert "probably forged" in introduce(home, made(twin), "--as", "a@twin", exit_code=2)
    (home / "genesis.bin").write_bytes(twin.encode())
    assert "same prefix as your own" in introduce(home, made(one), exit_code=2)


def test_introduction_with_bom_and_crlf_is_parsed() -> None:
    assert Introduction.parse("\ufeff" + made().text.replace("\n", "\r\n")) == made()
