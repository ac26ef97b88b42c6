"""Receipts and checkpoints stay valid after passing through editors and e-mail."""

import textwrap
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, run
from tests.ledger.receipt_samples import GENESIS, MINE, THEIRS, note, receipt

from tallystick.texts.proof_files import parse_sent
from tallystick_cli.support.address_book import FILE_NAME as BOOK
from tallystick_cli.support.address_book import AccountEntry, AddressBook, UnitEntry
from tallystick_ledger.errors import ProofError
from tallystick_ledger.ids import UnitId
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note

__all__ = ["run"]  # a fixture


def _folded(text: str) -> str:
    """Wraps text as mail programs do: at spaces, never within a word."""
    lines = text.split("\n")
    return "\n".join(
        "\n".join(textwrap.wrap(line, 72, break_long_words=False, break_on_hyphens=False))
        for line in lines
    )


WAYS: dict[str, Callable[[str], bytes]] = {
    "as it is": lambda text: text.encode(),
    "Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "old Mac": lambda text: text.replace("\n", "\r").encode(),
    "byte-order mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "no last newline": lambda text: text.rstrip("\n").encode(),
    "blank lines around": lambda text: f"\n\n{text}\n\n".encode(),
    "spaces at line ends": lambda text: text.replace("\n", "  \n").encode(),
    "indented": lambda text: textwrap.indent(text, "    ").encode(),
    "quoted": lambda text: textwrap.indent(text, "> ", lambda _: True).encode(),
    "quoted, blank lines bare": lambda text: textwrap.indent(text, ">", lambda _: True).encode(),
    "folded": lambda text: _folded(text).encode(),
    "folded and quoted": lambda text: textwrap.indent(_folded(text), "> ", lambda _: True).encode(),
    "a hyphen for the dash": lambda text: text.replace("\N{EM DASH}", "-").encode(),
    "two hyphens for the dash": lambda text: text.replace("\N{EM DASH}", "--").encode(),
}


@pytest.mark.parametrize("way", WAYS)
def test_receipts_and_checkpoints_survive_editors_and_email(way: str) -> None:
    sent = receipt()
    assert parse_sent(WAYS[way](sent.encode()), SignedReceipt.parse) == sent
    checkpoint = note((3, b"\x05" * 32))
    assert parse_sent(WAYS[way](checkpoint.encode()), Note.parse) == checkpoint


@pytest.fixture
def genesis_file(tmp_path: Path) -> str:
    path = tmp_path / "genesis.bin"
    path.write_bytes(GENESIS.encode())
    return str(path)


def test_verify_shows_payer_and_payee(run: Run, tmp_path: Path, genesis_file: str) -> None:
    """Uses names from the profile's address book, or ids if there is no address book."""
    file = tmp_path / "2.tlog-proof"
    file.write_bytes(receipt(0).encode().replace("\n", "\r\n").encode())
    ran = run("verify", str(file), "--genesis", genesis_file)
    assert ran.exit_code == 0, ran.err
    assert "paid 5 steps from 0a0a0a0a… to 0b0b0b0b…\n" in ran.out
    book = AddressBook(tmp_path / BOOK, {"USD": UnitEntry(UnitId(b"\x0e" * 16), 2)})
    book.accounts = {"till": AccountEntry(MINE, "USD"), "shop": AccountEntry(THEIRS, "USD")}
    book.save()
    (tmp_path / "tallystick.toml").write_text("endpoints = ['127.0.0.1:1']\n")
    ran = run("verify", str(file), "--genesis", genesis_file)
    assert "paid 0.05 USD from till (0a0a0a0a…) to shop (0b0b0b0b…)\n" in ran.out
    assert f"from    {MINE.hex()}  till\n" in ran.out
    data = run("verify", str(file), "--genesis", genesis_file, "--json").json
    assert (data["fields"]["amount"], data["fields"]["amount_text"]) == (5, "5")
    assert data["timestamp_ns_text"] == str(data["timestamp_ns"])


def test_receipt_signed_by_only_a_majority_needs_the_quorum_option(
    run: Run, tmp_path: Path, genesis_file: str
) -> None:
    whole, file = receipt(), tmp_path / "2.tlog-proof"
    signatures = whole.checkpoint.signatures
    per_node = len(signatures) // 3
    for nodes, advice in ((1, "Do not trust"), (2, "add --quorum 2")):
        fewer = replace(whole.checkpoint, signatures=signatures[: nodes * per_node])
        file.write_text(replace(whole, checkpoint=fewer).encode())
        ran = run("verify", str(file), "--genesis", genesis_file)
        assert (ran.exit_code, advice in ran.err) == (1, True), ran.err
    assert run("verify", str(file), "--genesis", genesis_file, "--quorum", "2").exit_code == 0


def test_verify_distinguishes_forged_receipts_from_unusable_input(
    run: Run, tmp_path: Path, genesis_file: str
) -> None:
    text, file = receipt().encode(), tmp_path / "2.tlog-proof"
    cases = {
        text.replace("index 1", "index 0"): "failed verification",
        text[: len(text) // 3]: "not a complete receipt",
        "": "not a complete receipt",
    }
    for changed, word in cases.items():
        file.write_text(changed)
        ran = run("verify", str(file), "--genesis", genesis_file)
        assert (ran.exit_code, word in ran.err) == (1, True), ran.err
    file.write_bytes(text.encode("cp1252", "replace"))
    assert "save it as UTF-8" in run("verify", str(file), "--genesis", genesis_file).err
    other = replace(GENESIS, random_bytes=b"\x07" * 32)
    Path(genesis_file).write_bytes(other.encode())
    file.write_text(text)
    assert "of an unknown ledger" in run("verify", str(file), "--genesis", genesis_file).err


def test_ledger_parser_rejects_reformatted_proofs() -> None:
    with pytest.raises(ProofError):
        SignedReceipt.parse(receipt().encode().replace("\n", "\r\n"))
