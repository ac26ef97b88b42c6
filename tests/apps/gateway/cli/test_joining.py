"""Invitations between parties that have their own directories, and may lie."""

import json
import os
import pty
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from tests.apps.gateway.cli.parties import at
from tests.apps.gateway.processes import TALLYSTICK
from tests.cli.commands.command_line import run

from tallystick import (
    Client,
    ConfigurationError,
    InvalidArgument,
    KeyRefused,
    LimitOf,
    Scope,
    Signer,
    SigningKey,
)
from tallystick.base.connection import Connection
from tallystick.environment import MACHINE
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick_console.pages.prices import _other_prices
from tallystick_console.web import signed_links
from tallystick_gateway import ApiKeys, Route, Settings
from tallystick_gateway.cli.shared import SpendKeyFile, serve_providers
from tallystick_gateway.hub.joining import register_prices
from tallystick_ledger.records import Account, AccountOperation

__all__ = ["at", "run"]  # a fixture
pytestmark = pytest.mark.extended
OFFER = "--upstream http://127.0.0.1:1/v1 --model m --price"
JOIN = f"gateway join ../hub/lab.invitation.json {OFFER}"
AUTHORIZE = "gateway authorize ../hub/lab.invitation.json --daily"
ADD = "gateway add-customer lab --spend-key ../lab/lab.spend.json"
URL = "https://hub.example"


class CrashError(Exception):
    pass


def new_key() -> SigningKey:
    return SigningKey(MACHINE.random_bytes(32))


def active_scopes(client: Client) -> list[Scope]:
    return [each.scope for each in client.keys(client.principal) if not each.revoked_at]


def test_joining_again_changes_prices_and_keeps_everything_else(at):
    assert Settings.load("gateway").unit == "USD"
    assert at("lab", f"{JOIN} input=1,output=4 --max-commission 7")["commission"] == "2"
    first = at.file
    at("hub", "gateway add-provider ../lab/lab.provider.json")
    for prices in ("input=2,output=4", "input=1,output=4", "input=1,output=4"):
        at("lab", f"{JOIN} {prices}")
        assert at.file == first
    with at.client("lab") as lab:
        assert active_scopes(lab) == [Scope.OWNER, Scope.METER]
        assert [each.cap for each in lab.mandates()] == [7 * 10**9]
        cards = lab.cards(owner=lab.principal)
        (current,) = (each for each in cards if not each.superseded_from_ns)
        assert len(cards) == 3
        assert [x.price for x in lab.cards.read(current.card).lines] == [10**9, 4 * 10**9]
    assert "asks for a commission of 2" in at("lab", f"{JOIN} input=1,output=4 --commission 1", 2)


def test_join_on_a_terminal_signs_the_commission_only_with_consent(at, tmp_path):
    def join(flags=""):
        """Returns the number of mandates after a join in which any question is declined."""
        screen, terminal = pty.openpty()
        os.write(screen, b"n\n")
        command = [TALLYSTICK, *f"{JOIN} input=1,output=4 {flags}".split()]
        subprocess.run(command, cwd=tmp_path / "lab", stdin=terminal, stderr=terminal, check=False)
        shown = os.read(screen, 4096)
        os.close(terminal)
        os.close(screen)
        assert b"a commission of 2 %" in shown
        with at.client("lab") as lab:
            return len(lab.mandates())

    (tmp_path / "lab").mkdir()
    assert join() == 0
    assert join("--commission 2") == 1


def test_deciding_on_hidden_reasoning_accepts_no_new_price(at):
    at("lab", f"{JOIN} input=1,output=4")
    accepted = at("hub", "gateway add-provider ../lab/lab.provider.json")["models"]
    at("lab", f"{JOIN} input=100,output=400")
    for flag, is_paid in (("--allow-hidden-reasoning", True), ("--no-hidden-reasoning", False)):
        decided = at("hub", f"gateway accept-provider lab {flag}")
        assert decided["models"] == accepted
        assert "new offer, which was not accepted" in decided["warnings"][-1]
        assert at("hub", "gateway providers")["providers"][0]["hidden_reasoning"] is is_paid
    assert at("hub", "gateway accept-provider lab")["models"] != accepted


def test_join_without_an_invitation_reads_the_commission_and_adopts_an_old_file(at, tmp_path):
    at("hub", "principal new old")
    line = f"gateway join old --hub shop -k old {OFFER} input=1,output=4"
    first = at("hub", line)
    for state in tmp_path.glob("hub/keys/*.provider"):
        state.unlink()
    assert at("hub", line)["account"] == first["account"]
    at("hub", "gateway add-provider old.provider.json")
    assert at("hub", f"{line} --account new")["account"] != first["account"]
    assert "old.hub2" in load_book(Path()).accounts


@pytest.mark.parametrize("is_sent", [False, True])
def test_join_can_be_repeated_after_a_crash_at_each_step(at, is_sent):
    """Each attempt gets one envelope further than the last."""
    left, attempts = [0], 0

    def crashing(original):
        async def send(*arguments, **options):
            left[0] -= 1
            if left[0] < 0 and not is_sent:
                raise CrashError
            result = await original(*arguments, **options)
            if left[0] < 0:
                raise CrashError
            return result

        return send

    for name in ("send", "make"):
        at.patch.setattr(Connection, name, crashing(getattr(Connection, name)))
    while not (at.root / "lab/lab.provider.json").exists():
        left[0], attempts = attempts if attempts < 3 else 1 - is_sent, attempts + 1
        with suppress(CrashError):
            at("lab", f"{JOIN} input=1,output=4")
        assert attempts < 20
    assert attempts > 4
    at("hub", "gateway add-provider ../lab/lab.provider.json")
    assert len(at("lab", "account list")["accounts"]) == 1
    with at.client("lab") as lab:
        assert active_scopes(lab) == [Scope.OWNER, Scope.METER]
        assert (len(lab.mandates()), len(lab.limits())) == (1, 1)


def test_the_inviters_keys_and_signed_envelopes_stop_working(at):
    with at.inviter() as liar:
        for scope in (Scope.OWNER, Scope.SPEND, Scope.METER, Scope.PRICE, Scope.RECOVERY):
            liar.keys.add(new_key(), scope)
        draft = liar.draft()
        draft.add(Account(AccountOperation.OPEN, load_book(Path()).unit("USD")))
        at("lab", "principal accept ../hub/lab.invitation.json")
        with pytest.raises(KeyRefused):
            liar.submit(draft.seal()).require_ok()
    with at.client("lab") as lab:
        assert active_scopes(lab) == [Scope.OWNER]
    assert "another owner" in at("thief", "principal accept ../hub/lab.invitation.json", 6)


def recover(liar: Client) -> None:
    liar.keys.add(key := new_key(), Scope.RECOVERY)
    liar.keys.recover(new_key(), signer=Signer(key, liar.principal))


def publish(liar: Client) -> None:
    route = Route(upstream="http://h", max_output=0, prices={"input": "free"})
    liar.cards.publish("USD", register_prices(liar, {"m": route}, "USD", liar.signer))


TRICKS = {
    "mandates": lambda x: x.mandates.give(x.accounts.open("USD").id, "shop", 9, expires_in_s=99),
    "accounts": lambda x: x.accounts.open("USD"),
    "spending limits": lambda x: x.limits.set(LimitOf.principal(x.principal), "USD", 0),
    "lists": lambda x: x.grants.make_list([x.principal]),
    "pending key recovery": recover,
    "rate cards": publish,
    "18 keys": lambda x: [x.keys.add(new_key(), Scope.READ) for _ in range(16)],
}


@pytest.mark.parametrize("trick", TRICKS)
def test_a_used_principal_is_refused_and_leaves_no_profile(at, trick):
    with at.inviter() as liar:
        TRICKS[trick](liar)
    for _ in range(2):
        assert trick in at("lab", f"{JOIN} input=1,output=4", 6)
    assert [each.suffix for each in Path().rglob("*.*")] == [".pending"]
    at("hub", "gateway invite lab --replace")
    at("lab", f"{JOIN} input=1,output=4")


def test_an_inviter_cannot_win_a_race_with_the_checks(at):
    """The inviter adds a key after each listing, and uses it before it is revoked."""
    original, rounds = Connection.make, []
    with at.inviter() as first:
        liar, signers = first._async_object, [first.signer]

        async def make(self, *arguments, **options):
            if self is not liar._connection and len(rounds) < 2:
                rounds.append(key := new_key())
                await liar.keys.add(key, Scope.OWNER, signer=signers[-1])
                signers.append(Signer(key, first.principal))
                if len(rounds) == 2:
                    await liar.accounts.open("USD", signer=signers[-1])
            return await original(self, *arguments, **options)

        at.patch.setattr(Connection, "make", make)
        assert "it has accounts" in at("lab", f"{JOIN} input=1,output=4", 6)


def test_an_invitation_cannot_choose_an_existing_key(at):
    at("lab", "principal accept ../hub/lab.invitation.json")
    with at.edit("hub/lab.invitation.json") as content:
        content["key"] = new_key().seed.hex()
    assert "already has a key" in at("lab", f"{AUTHORIZE} 5USD", 6)
    at("hub", "gateway invite lab --existing --replace")
    assert "Pass your OWNER key" in at("lab", f"{AUTHORIZE} 5USD", 2)
    at("lab", f"{AUTHORIZE} 5USD -k lab")
    at("hub", ADD)


@pytest.mark.parametrize(
    "change",
    [{"name": "../x"}, {"genesis": "00"}, {"endpoints": []}, {"format": 2}, {"principal": None}],
)
def test_a_malformed_invitation_is_refused(at, change):
    with at.edit("hub/lab.invitation.json") as content:
        content.update(change)
    at("lab", "principal accept ../hub/lab.invitation.json", 6)
    assert not Path("tallystick.toml").exists()


def test_a_customer_sets_its_own_limit_and_replaces_its_key(at):
    at("lab", f"{AUTHORIZE} 5USD")
    at("hub", f"{ADD} --max-price input=2,output=8")
    assert ApiKeys(Path("gateway")).get("lab").max_price == "input=2,output=8"
    assert "Only the customer" in at("hub", "gateway limit lab 9 USD -k shop", 2)
    at("hub", "issue lab.USD 3 USD -k shop")
    at("lab", f"{AUTHORIZE} 7USD")
    with at.client("lab") as lab:
        assert [each.amount for each in lab.limits()] == [7 * 10**9]
    at("lab", f"{AUTHORIZE} 7USD --new-key")
    at("hub", "gateway attach lab --spend-key ../lab/lab.spend.json")
    assert at("hub", "gateway customers")["customers"][0]["available"] == "3.00"
    at("hub", "gateway restrict lab --max-price=")
    assert not ApiKeys(Path("gateway")).get("lab").max_price


def test_a_hub_refuses_a_lying_customer(at):
    at("lab", f"{AUTHORIZE} 5USD")
    at("hub", "gateway invite other")
    assert "not from the principal" in at("hub", ADD.replace("lab ", "other "), 2)
    with at.client("lab") as lab:
        lab.keys.add(unlimited := new_key(), Scope.SPEND)
        lies = {
            "no such account": {"account": Settings.load("gateway").account},
            "no spending limit": {"spend_key": unlimited.seed.hex()},
            "not a valid SPEND key": {"spend_key": lab.signer.key.seed.hex()},
        }
    honest = json.loads(Path("../lab/lab.spend.json").read_text())
    for problem, lie in lies.items():
        Path("../lab/lab.spend.json").write_text(json.dumps(honest | lie))
        assert problem in at("hub", ADD, 6)
    for line in ("invite x", "add-customer x --daily 5USD"):
        assert "REGISTER" in at("hub", f"gateway {line} -k shop", 6)


def test_units_and_own_accounts_come_from_the_ledger(at):
    at("lab", f"{AUTHORIZE} 5USD")
    at("hub", ADD)
    at("hub", "issue lab.USD 3 USD -k shop")
    (at.root / "lab/tallystick-book.json").unlink()
    shutil.move(at.root / "lab/keys/lab.key", at.root / "lab")
    assert at("lab", "account list -k lab")["accounts"][0]["symbol"] == "USD"
    assert at("lab", "account show lab.usd -k lab")["available"] == "3000000000"
    assert [each["exponent"] for each in at("lab", "unit list -k lab")["units"]] == [9]
    at("lab", "limit set 1 USD --of-account lab.USD -k lab")
    with at.client("lab", key="lab") as lab:
        assert lab.read_amount("1 USD") == 10**9


def test_wrong_decimals_stop_commands_clients_and_the_gateway(at):
    at("lab", f"{AUTHORIZE} 5USD")
    for party in ("lab", "hub"):
        book = load_book(at.root / party)
        book.units["USD"] = UnitEntry(unit := book.unit("USD"), 12)
        book.save(replace=True)
    for line in (f"transfer lab.USD {'ab' * 16} 0.01 USD", "account list", f"{AUTHORIZE} 5USD"):
        assert "with 9 decimals" in at("lab", line, 6)
    assert "with 9 decimals" in at("hub", "gateway customers", 6)
    with at.client("lab") as lab:
        for _ in range(2):
            with pytest.raises(ConfigurationError, match="9 decimals"):
                lab.read_amount("1 USD")
    assert "9 decimals" in at("lab", f"unit add USD {unit.hex()} --exponent 2 --replace", 2)
    assert at("lab", f"unit add USD {unit.hex()} --replace")["exponent"] == 9
    at("lab", "account list")


def test_a_gateway_gets_a_price_key_for_its_first_prices(at):
    at("hub", "gateway init --dir plain --upstream http://h/v1 --model m -k shop")
    with Path("plain/gateway.toml").open("a") as file:
        file.write('prices = {input = "1", output = "2"}\n')
    assert "m" in at("hub", "gateway names --dir plain -k shop")["names"]
    assert Settings.load("plain").price_key == Settings.load("gateway").price_key


def test_only_a_providers_owner_key_logs_in_once_at_one_hub(at):
    at("lab", f"{JOIN} input=1,output=4")
    at("hub", "gateway add-provider ../lab/lab.provider.json")
    database, file = ApiKeys(at.root / "hub/gateway").database, at.file
    with at.client("hub", key="shop") as hub:

        def redeem(link: str, url: str = URL):
            return signed_links.redeem_link(hub, database, url, link.partition("#")[2])

        older, link = (
            at("lab", f"console login lab.provider.json {URL}/console/")["url"] for _ in range(2)
        )
        assert redeem(link, "https://other.example") is None
        for key in (file.signer(file.meter_key).key, hub.signer.key, new_key()):
            assert redeem(signed_links.sign_link(hub, URL, file, key)) is None
        before_ns = hub.now_ns() - 10**9
        with at.client("lab") as lab:
            lab.keys.add(revoked := new_key(), Scope.OWNER)
            lab.keys.revoke(revoked.public_key)
        with at.patch.context() as patch:  # by a slow clock, the revoked key has not yet expired
            patch.setattr(Client, "now_ns", lambda _: before_ns)
            assert redeem(signed_links.sign_link(hub, URL, file, revoked)) is None
        with at.patch.context() as patch:
            patch.setattr(signed_links, "LIFE_S", 0)
            assert redeem(link) is None
        assert redeem(link).subject == file.account
        assert (redeem(link), redeem(older)) == (None, None)


def test_the_price_page_omits_implied_prices():
    prices = {"input": 1, "output": 4, "cache_read_video": 1, "reasoning": 4, "input_audio": 9}
    assert _other_prices(prices) == [("input_audio", 9)]


def test_replacing_a_spend_key_revokes_what_the_hub_has_rotated_it_to(at):
    at("lab", f"{AUTHORIZE} 20USD")
    signer = SpendKeyFile.load(Path("lab.spend.json")).signer
    with at.client("hub", key=signer) as hub:
        hub.keys.rotate(new_key())
    at("lab", f"{AUTHORIZE} 1USD --new-key")
    with at.client("lab") as lab:
        assert active_scopes(lab) == [Scope.OWNER, Scope.SPEND]


def test_joining_again_revokes_what_the_hub_has_rotated_its_keys_to(at):
    at("lab", f"{JOIN} input=1,output=4 --share-price-key")
    for seed in (at.file.meter_key, at.file.price_key):
        with at.client("hub", key=at.file.signer(seed)) as hub:
            hub.keys.rotate(new_key())
    at("lab", f"{JOIN} input=1,output=4")
    with at.client("lab") as lab:
        assert active_scopes(lab) == [Scope.OWNER, Scope.METER]


def test_joining_again_keeps_the_cap_of_an_ended_mandate(at):
    at("lab", f"{JOIN} input=1,output=4 --max-commission 7")
    with at.client("lab") as lab:
        lab.mandates.end(lab.mandates()[0].mandate)
        at("lab", f"{JOIN} input=1,output=4")
        assert [each.cap for each in lab.mandates()] == [7 * 10**9] * 2


def test_the_admin_api_too_refuses_another_invitees_name(at):
    at("lab", f"{JOIN} input=1,output=4")
    at("hub", "gateway invite rival")
    file = at.file.model_copy(update={"name": "rival"})
    with pytest.raises(InvalidArgument, match="known as rival"):
        serve_providers(Path("gateway"), lambda each: each.add_provider(file))


@pytest.mark.parametrize("period", ["daily", "monthly", "total"])
def test_a_budget_without_a_unit_is_refused(at, period):
    assert "unit" in at("hub", f"gateway add-customer x --managed --{period} 5", 2)
