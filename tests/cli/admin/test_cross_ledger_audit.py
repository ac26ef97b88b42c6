"""`verify` and `audit` on cross-ledger payments by honest and dishonest relayers."""

import asyncio
import shutil
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
from tests.cli.commands.command_line import run
from tests.cluster.two_ledgers import AMOUNT, PRICE, Side, Trip, reserve, side
from tests.node.history_tools import until_ended
from tests.stalls import with_short_life

from tallystick import SignedReceipt, verify_crossing
from tallystick.cross_ledger.address_book import RemoteAddressBook
from tallystick.cross_ledger.introductions import make_introduction
from tallystick.texts.address_book import FILE_NAME, AccountEntry, AddressBook
from tallystick_admin.commands.audit import AuditInputs, audit_both
from tallystick_admin.cross_ledger_audit.reconcile import Fault, Verdict
from tallystick_ledger.governance.members_file import MembersFile
from tallystick_ledger.records import Destination

__all__ = ["run"]  # a fixture


@dataclass
class Story:
    """A directory with both ledgers, their logs at several points in time, and receipts."""

    directory: Path
    a: Side
    b: Side
    trips: dict[str, Trip] = field(default_factory=dict)

    async def begin(self, name: str, **options) -> Trip:
        self.trips[name] = await reserve(self.a, self.b, **options)
        return self.trips[name]

    def export(self, moment: str) -> None:
        self.a.export(self.directory / f"a-{moment}.log")
        self.b.export(self.directory / f"b-{moment}.log")

    def audited(self, a: str, b: str):
        """Returns the audit of the direction from A to B, and its payments by name."""
        given = AuditInputs([self.directory / "b.bin", self.directory / "a.bin"])
        logs = (self.directory / f"a-{a}.log", self.directory / f"b-{b}.log")
        there, _ = audit_both(*logs, given).directions
        return there, {self.name(each.held.hold): each for each in there.payments}

    def name(self, hold: bytes) -> str:
        return next(name for name, trip in self.trips.items() if trip.hold == hold)


async def _honest(story: Story) -> None:
    a, b, begin = story.a, story.b, story.begin
    await with_short_life(lambda x: begin("expired", life_s=x))
    expiring = await with_short_life(lambda x: begin("paid and expired", life_s=x, agent="rival"))
    await expiring.pay()
    # A payment by the relayer that matches no hold.
    await replace(await begin("open"), hold=b"\x77" * 16).pay()
    first = await (await begin("arrived")).finish()
    await a.save_receipt("payer", first.captured_at, story.directory / "capture")
    await b.save_receipt("agent", first.paid_at, story.directory / "transfer")
    await replace(first).capture()  # succeeds, and changes nothing
    await first.pay("stranger")
    await first.pay("rival", amount=3)
    cheaper = await (await (await begin("cheaper")).pay()).capture(price=PRICE - 30)
    await b.save_receipt("agent", cheaper.paid_at, story.directory / "another")
    await b.client.payments.refund(cheaper.paid_at, 500, signer=b.signers["payee"])
    await a.client.payments.refund(cheaper.captured_at, 35, signer=a.signers["agent"])
    marked = await (await begin("marked")).pay(to="spare", amount=1)
    await marked.release()
    await marked.pay("stranger")
    spare = Destination.of(b.genesis.ledger_id, b.accounts["spare"], 1)
    await (await (await begin("like a mark", destination=spare)).pay("", "spare", 1)).release()
    await (await (await begin("to the agent", destination=spare)).pay("", "spare", 1)).capture()
    await (await begin("nobody", destination=replace(spare, account=b"\x05" * 16))).release()
    await begin("third ledger", destination=replace(spare, ledger=b"else"))
    await (await begin("paid")).pay()
    await (await reserve(b, a)).finish()
    for name in ("expired", "paid and expired"):
        await until_ended(a.client, story.trips[name].hold, a.signers["payer"])


async def _dishonest(story: Story) -> None:
    begin, first = story.begin, story.trips["arrived"]
    await (await begin("not paid")).capture(first.paid_at)
    await (await (await begin("too little")).pay(amount=AMOUNT - 1)).capture()
    await (await (await begin("somebody else")).pay(to="stranger")).capture()
    part = await begin("a part, plainly")
    await story.a.client.holds.capture(part.hold, 1, signer=story.a.signers["agent"])
    await part.release()
    await (await begin("far ahead")).capture(10**9)
    await (await (await begin("twice")).pay(unique=False)).finish()
    await (await (await begin("given back")).pay()).release()
    await (await begin("wrongly")).pay(amount=7)
    await (await begin("by the rival", agent="rival")).finish()  # identifies the rival on B
    await (await begin("last")).capture(10**9)


async def _tell(directory: Path) -> Story:
    async with side(directory / "a", "USD") as a, side(directory / "b", "EUR") as b:
        story = Story(directory, a, b)
        await _honest(story)
        story.export("honest")
        await (await story.begin("later")).finish()
        story.export("later")
        await _dishonest(story)
        story.export("end")
    for name, each in (("a", a), ("b", b)):
        (directory / f"{name}.bin").write_bytes(each.layout.genesis)
        (directory / f"{name}.json").write_text(MembersFile(each.genesis).encode())
    return story


pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def told(tmp_path_factory) -> Story:
    return asyncio.run(_tell(tmp_path_factory.mktemp("crossings")))


@pytest.fixture
def story(told, run, monkeypatch) -> Story:  # noqa: ARG001 - `run` changes the directory first
    monkeypatch.chdir(told.directory)
    return told


BOTH = ("--genesis", "a.bin", "--genesis", "b.bin")


def test_receipt_pair_verifies_in_either_order(story, run):
    members = ("--members", "b.json", "--members", "a.json")
    for files in (("capture", "transfer"), ("transfer", "capture")):
        ran = run("verify", *files, *BOTH, *members)
        assert (ran.exit_code, ran.out.splitlines()[-1]) == (0, "Verified: paid once, end to end.")
        receipts = [SignedReceipt.parse(Path(each).read_text()) for each in files]
        found = verify_crossing(*receipts, [story.a.genesis, story.b.genesis])
        assert (found.payer, found.price) == (story.a.accounts["payer"], PRICE)
    data = run("verify", "transfer", "capture", *BOTH, "--json").json
    assert (data["end_to_end"], data["price"], data["amount"]) == (True, "1100", "1000")
    assert (data["capture"]["kind"], data["payee"]) == ("CAPTURE", story.b.accounts["payee"].hex())


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        (("capture", *BOTH), 0, "The other half is not shown"),
        (("capture", "another", *BOTH), 1, "same payment: the capture cites record"),
        (("capture", "capture", *BOTH), 1, "same payment: the payment is for ledger"),
        (("transfer", "another", *BOTH), 1, "neither is the capture of a cross-ledger hold"),
        (("capture", "transfer", *BOTH, "--quorum", "2"), 1, "2 are required"),
        (
            ("capture", "transfer", "--profile", "a"),
            1,
            "transfer is a receipt of an unknown ledger",
        ),
        (("capture", "transfer", "--profile", "a", "--genesis", "b.bin"), 0, "end to end"),
        (("capture", "--profile", "a", "--genesis", "b.bin"), 1, "of an unknown ledger"),
        (("capture", "--profile", "a", "--members", "b.json"), 2, "belongs to a different ledger"),
    ],
)
@pytest.mark.usefixtures("story")
def test_verify_gives_the_expected_message_and_exit_code(run, words, code, said):
    ran = run("verify", *words)
    assert (ran.exit_code, said in ran.out + ran.err) == (code, True), ran


def test_verify_finds_the_remote_ledger_in_the_address_book(story, run, tmp_path):
    shutil.copy("a.bin", tmp_path)
    lines = "endpoints = ['127.0.0.1:1']\ninsecure = true\ngenesis = 'a.bin'\n"
    (tmp_path / "tallystick.toml").write_text(lines)
    b = story.b
    shop = (b.signers["payee"].key, b.genesis, b.accounts["payee"], b.unit, "EUR", 2)
    RemoteAddressBook(tmp_path).add("shop@north", make_introduction(*shop, name="shop"))
    # Another ledger can claim any id, so its ids must not be shown with the reader's own names.
    AddressBook(tmp_path / FILE_NAME, accounts={"mine": AccountEntry(b.accounts["agent"])}).save()
    ran = run("verify", "capture", "transfer", "--profile", str(tmp_path))
    assert "10.00 EUR from " in ran.out
    assert (" to shop@north (" in ran.out, "mine" in ran.out) == (True, False)
    ran = run("verify", "transfer", "--profile", str(tmp_path))
    assert ran.out.endswith("Verified, on ledger north.\n")
    for second in ("transfer", "another"):
        unrelated = "verify", "transfer", second, "--profile"
        ran = run(*unrelated, str(tmp_path))
        assert (ran.exit_code, "--genesis" in ran.err) == (1, True)
        assert run(*unrelated, str(tmp_path), "--genesis", "b.bin").exit_code == 0
        assert run(*unrelated, str(tmp_path), "--consistency", "a.json").exit_code == 0
        assert run(*unrelated, "b").exit_code == 0


def test_verify_does_not_apply_local_names_to_another_ledger(story, run, tmp_path):
    shutil.copy("a.bin", tmp_path)
    lines = "endpoints = ['127.0.0.1:1']\ninsecure = true\ngenesis = 'a.bin'\n"
    (tmp_path / "tallystick.toml").write_text(lines)
    AddressBook(
        tmp_path / FILE_NAME, accounts={"mine": AccountEntry(story.b.accounts["payee"])}
    ).save()
    ran = run("verify", "transfer", "--genesis", "b.bin", "--profile", str(tmp_path))
    assert (ran.exit_code, "mine" in ran.out) == (0, False)


def test_receipt_pair_fails_if_the_destination_ledger_is_ambiguous(
    story, run, tmp_path, monkeypatch
):
    twin = replace(story.b.genesis, random_bytes=bytes(range(32)))
    (tmp_path / "twin.bin").write_bytes(twin.encode())
    words = "verify", "capture", "transfer", *BOTH, "--genesis", str(tmp_path / "twin.bin")
    assert run(*words).exit_code == 0
    fitting = story.b.genesis.ledger_id, twin.ledger_id  # forging one takes 2**32 tries
    monkeypatch.setattr(Destination, "is_on", lambda _, ledger_id: ledger_id in fitting)
    ran = run(*words)
    assert (ran.exit_code, "probably forged" in ran.err) == (1, True)


def test_audit_does_not_blame_an_honest_relayer(story):
    found, payments = story.audited("honest", "honest")
    assert {name: each.verdict.value for name, each in payments.items()} == {
        **dict.fromkeys(("arrived", "cheaper", "to the agent"), "arrived"),
        **dict.fromkeys(("expired", "marked", "like a mark", "nobody"), "came back"),
        "paid and expired": "came back",  # no capture identifies the rival on B yet
        **dict.fromkeys(("open", "paid"), Verdict.UNDER_WAY.value),
    }
    assert (len(payments["paid"].paid), len(payments["open"].paid)) == (1, 0)
    untied = {story.name(each.hold) for each in found.by_others}
    assert untied == {"arrived", "marked", "paid and expired"}
    assert found.not_judged_count == 0
    assert found.refunds_due == [payments["cheaper"]]
    assert payments["cheaper"].refund_due == (PRICE - 30) // 2 - 35
    agent = found.agents[story.a.accounts["agent"]]
    arrived = agent.totals[Verdict.ARRIVED]
    assert (agent.sent.count, agent.sent.held) == (9, 9 * PRICE)
    assert (arrived.charged, arrived.amounts) == (3 * PRICE - 30, {story.b.unit: 2 * AMOUNT + 1})


def test_payment_beyond_a_shorter_log_is_left_unjudged(story, run):
    found, payments = story.audited("later", "honest")
    assert found.with_verdict(Verdict.NOT_JUDGED) == [payments["later"]]
    found, payments = story.audited("honest", "later")
    assert [story.name(each.hold) for each in found.without_hold] == ["later"]
    # Only a capture without its transfer can have cost a payer money.
    for *logs, code in (("a-later.log", "b-honest.log", 4), ("a-honest.log", "b-later.log", 0)):
        ran = run("audit", *logs, *BOTH)
        assert (ran.exit_code, story.trips["later"].hold.hex() in ran.out) == (code, True)
        assert ran.out.endswith("1 record beyond the other log; audit later logs.\n")


def test_audit_detects_each_relayer_fault(story):
    found, payments = story.audited("end", "end")
    assert {story.name(each.held.hold): each.fault for each in found.faults} == {
        **dict.fromkeys(
            ("not paid", "too little", "somebody else", "a part, plainly", "far ahead"),
            Fault.NOT_DELIVERED,
        ),
        "twice": Fault.PAID_TWICE,
        "given back": Fault.PAID_AND_RETURNED,
        "paid and expired": Fault.PAID_AND_EXPIRED,
        "wrongly": Fault.PAID_WRONGLY,
    }
    assert found.with_verdict(Verdict.NOT_JUDGED) == [payments["last"]]


@pytest.mark.usefixtures("story")
def test_audit_command_checks_both_ledgers_and_fails_on_faults(run):
    signed = ("--signed", "transfer", "--signed", "capture", "--members", "b.json")
    ran = run("audit", "a-honest.log", "b-honest.log", *BOTH, *signed)
    assert (ran.exit_code, ran.out.count("matches the signed checkpoints")) == (0, 2), ran.err
    assert "arrived\t3\t33.00 USD\t32.70 USD\t20.01 EUR\n" in ran.out
    assert "arrived\t1\t11.00 EUR\t11.00 EUR\t10.00 USD\n" in ran.out
    assert "the payee refunded 5.00 EUR; the relayer owes 5.00 USD" in ran.out
    assert ran.out.endswith("Found no fault.\n")
    ran = run("audit", "b/node-1", "a-end.log", "--genesis", "a.bin")
    assert (ran.exit_code, ran.out.endswith("Found 9 faults.\n")) == (1, True), ran
    assert all(each.value in ran.out for each in Fault)
    ran = run("audit", "a/node-1", "b/node-1", "--json")
    assert (ran.exit_code, ran.json["fault_count"], ran.json["not_judged_count"]) == (1, 9, 1)
    assert ran.json["directions"][0]["faults"][0]["fault"] == "PAID_AND_EXPIRED"


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        (("a/node-1", "a-end.log", "--genesis", "a.bin"), 2, "belong to the same ledger"),
        (("a/node-1", "b-end.log"), 2, "Missing genesis for the exported log b-end.log"),
        (("a/node-1", "nothing"), 2, "File or directory not found: nothing"),
        (("a/node-1", *BOTH), 2, "2 ledgers for 1 log"),
        (("a/node-1", "--genesis", "b.bin"), 1, "block 1"),
        (("a/node-1", "b/node-1", "--signed", "a.bin"), 6, "a.bin failed verification"),
    ],
)
@pytest.mark.usefixtures("story")
def test_audit_rejects_invalid_arguments(run, words, code, said):
    ran = run("audit", *words)
    assert (ran.exit_code, said in ran.err) == (code, True), ran
