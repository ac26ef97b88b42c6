"""A receipt names its unit, model and meters, and nobody but all nodes together can change them."""

import shutil
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.cli.commands.command_line import run
from tests.client.real_cluster import layout

from tallystick import Client, ConnectionFailed, Signer, SigningKey
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.off_ledger.quotes import make_quote
from tallystick.resources import proofs
from tallystick.statements.reconciliation.evidence import Collector, read_history
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.labels import Bundle, Labels
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import NameKind, QuoteLine, ServedUsage

__all__ = ["layout", "run"]
pytestmark = [pytest.mark.cluster, pytest.mark.extended]
PAID = "0.000014 USD for chat: 14 input"


@pytest.fixture(scope="module")
def sale(layout):
    with Client.from_profile(layout.directory) as client:
        keys = [SigningKey(each * 32) for each in (b"a", b"b")]
        ann, lab = (Signer(key, client.principals.register(key).id) for key in keys)
        unit = client.units.create("USD", 9, ann.principal).id
        payer, payee = (client.accounts.open(unit, signer=each).id for each in (ann, lab))
        issued = client.units.issue(unit, payer, 10**9, signer=ann)
        meter = client.names.register(NameKind.METER, "input", signer=lab).id
        models = [
            client.names.register(NameKind.MODEL, x, signer=lab).id for x in ("chat", "other")
        ]
        lines = [QuoteLine(model, meter, 10**9) for model in sorted(models)]
        terms = {"cap": 10**9, "not_after_ns": time.time_ns() + 10**12}
        quote = make_quote(lab, client.ledger_id, ann.principal, unit, lines, **terms)
        holds = [
            client.holds.reserve(payer, payee, 10**6, terms=quote.terms(x), quote=quote, signer=ann)
            for x in (models[1], models[0], *[models[1]] * 4)
        ]
        usage = ServedUsage(lines=((meter, 14),))
        paid = client.holds.capture(holds[1].id, 14_000, final=True, usage=usage, signer=lab)

        def fetch(account, signer, sequence=paid.sequence, **options):
            plain = client.proofs.receipt(account, sequence, signer=signer)
            return client.proofs.labeled(plain, account, signer=signer, **options)

        receipt = fetch(payer, ann, payee_name="lab-a\x1b[2J")
        yield SimpleNamespace(**locals())


@pytest.fixture
def verify(layout, run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copy(layout.directory / "genesis.bin", "ledger.bin")

    def verify(receipt, *options):
        Path("call").write_text(receipt.encode())
        return run("verify", "call", "--genesis", "ledger.bin", *options)

    return verify


def test_either_party_reads_its_receipt_with_only_the_genesis(sale, verify):
    ran = verify(sale.receipt)
    assert (ran.exit_code, PAID in ran.out, "\x1b" in ran.out) == (0, True, False), ran
    assert f"account {sale.payee.hex()}, called 'lab-a" in ran.out
    assert "(name not proved)" in ran.out
    assert PAID in verify(sale.fetch(sale.payee, sale.lab)).out
    SignedReceipt.parse(sale.receipt.encode()).verify(sale.client.genesis).require()


def test_the_proved_unit_overrides_the_address_book(sale, verify, tmp_path):
    book = load_book(tmp_path)
    book.units["CENT"] = UnitEntry(sale.unit, 2)
    book.accounts["mine"] = AccountEntry(sale.payer, "CENT")
    book.save()
    assert "CENT" not in verify(sale.receipt).out


def test_an_open_holds_extensions_count_for_reconciliation(sale, layout):
    sale.client.holds.extend(sale.holds[0].id, 5, signer=sale.ann)
    with Client.from_profile(layout.directory, key=sale.lab) as client:
        collector = Collector(client, sale.payee, "USD", 9)
        for entry in read_history(client, sale.payee):
            collector.add(entry)
    assert collector.context.holds[sale.holds[0].id].maximum == 10**6 + 5


def test_only_the_accounts_owner_gets_labels(sale):
    with pytest.raises(ConnectionFailed, match="Fewer than 1 nodes"):
        sale.client.proofs.labeled(sale.receipt, sale.payer, signer=sale.lab, quorum=1)


@pytest.mark.parametrize(
    "lie", [{"symbol": "EUR"}, {"exponent": 12}, {"model": "other"}, {"meters": {}}]
)
def test_changed_labels_fail(sale, verify, lie):
    bundle, history = Bundle.of(sale.receipt), History.from_genesis(sale.client.genesis)
    labels, _ = Labels.verify(bundle.labels, sale.receipt, history)
    note = Note(replace(labels, **lie).text(sale.receipt), bundle.labels.signatures)
    ran = verify(replace(bundle, labels=note).attach(sale.receipt))
    assert (ran.exit_code, "invalid signature" in ran.err) == (1, True)


def test_labels_of_another_record_or_of_fewer_effects_fail(sale, verify):
    other = Bundle.of(sale.fetch(sale.payer, sale.ann, sale.issued.sequence))
    for forged in (other.attach(sale.receipt), replace(sale.receipt, effects=())):
        ran = verify(forged)
        assert (ran.exit_code, "do not belong" in ran.err) == (1, True)


def test_labels_that_too_few_nodes_signed_are_not_shown(sale, verify):
    bundle = Bundle.of(sale.receipt)
    note = Note(bundle.labels.text, bundle.labels.signatures[:1] * 3)
    receipt = replace(bundle, labels=note).attach(sale.receipt)
    ran = verify(receipt)
    assert (ran.exit_code, "USD" in ran.out, "are not proved" in ran.out) == (0, False, True)
    assert PAID in verify(receipt, "--quorum", "1").out


def test_a_receipt_whose_labels_no_node_signs_is_still_valid(sale, layout, run, monkeypatch):
    missing = replace(proofs.GET_LABELS, path=f"{proofs.GET_LABELS.path}Missing")
    monkeypatch.setattr(proofs, "GET_LABELS", missing)
    monkeypatch.chdir(layout.directory)
    write_key_file(Path("ann.key"), new_key_file(b"a" * 32))
    ran = run("receipt", sale.payer.hex(), str(sale.paid.sequence), "-o", "old", "-k", "ann.key")
    assert (ran.exit_code, "valid without them" in ran.err) == (0, True), ran
    assert "are not proved" in run("verify", "old").out


def test_labels_and_the_policy_follow_a_change_of_keys(sale, layout, verify, run):
    def policy(*options):
        return run("genesis", "policy", "ledger.bin", *options).out

    ran = run("node", "rekey", str(layout.node_directory(2)))
    assert ran.exit_code == 0, ran
    assert PAID in verify(sale.fetch(sale.payer, sale.ann)).out  # without a members file
    Path("m.json").write_text(sale.client.proofs.members().encode())
    changed = set(policy("--members", "m.json").splitlines()) - set(policy().splitlines())
    assert sorted(line.split()[0] for line in changed) == ["log", "witness"]
    assert policy("--members", "m.json", "--size", "1") == policy()
