"""`tallystick trail reads` merges the audit logs of several nodes."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from tests.client.fake_node import make_genesis

from tallystick.errors import ConnectionFailed
from tallystick.reading.audit_log import AuditRead, ReadsPage
from tallystick.texts.address_book import AccountEntry, AddressBook
from tallystick_cli.commands import trail
from tallystick_cli.support.report_period import parse_period
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.ids import AccountId, PrincipalId, PublicKey, TimestampNs

TILL, ALICE = AccountId(b"T" * 16), PrincipalId(b"A" * 16)
SECOND_NS = 1_000_000_000


def said(raft_id: int, *seconds: int) -> trail.NodeReads:
    asked = f"account={TILL.hex()} principal={ALICE.hex()} counterparty={'0f' * 16}"
    reads = tuple(
        AuditRead(
            at,
            TimestampNs(at * SECOND_NS),
            PublicKey(b"K" * 32),
            "ListRecords",
            asked,
            (TILL,),
            concerns_more=False,
            answered=at != 3,
        )
        for at in seconds
    )
    return trail.NodeReads(f"node{raft_id}:1", reads, ReadsPage(reads, TimestampNs(0), raft_id))


def opened(directory: Path) -> Any:
    book = AddressBook(directory / "book.json", accounts={"till": AccountEntry(TILL)})
    book.principals["alice"] = ALICE
    genesis = make_genesis(4)
    client = SimpleNamespace(genesis=genesis, node_history=History.from_genesis(genesis))
    return SimpleNamespace(book=book, directory=directory, client=client)


def test_reads_from_all_nodes_are_merged_and_shown_with_names(tmp_path: Path) -> None:
    silent = trail.NodeReads("node3:1", error=ConnectionFailed("Nobody there."))
    trails = [said(1, 5, 2, 1), said(2, 4, 3), silent]
    report = trail._build_report(
        opened(tmp_path), trails, 4, parse_period("", "", "UTC"), oldest=False
    )
    assert report.table is not None
    rows = [(row[0][-2:], row[1]) for row in report.table.rows]
    assert rows == [("05", "1"), ("04", "2"), ("03", "2"), ("02", "1")]
    told = f"ListRecords account=till principal=alice counterparty={'0f' * 16}"
    assert [row[3] for row in report.table.rows[1:3]] == [told, f"{told}: refused"]
    assert report.summary == (
        "The newest 4; more with -n. Reads served by node3:1 are missing: Nobody there. "
        "The profile names only 3 of 4 nodes."
    )
    assert report.data["nodes"][2] == {"address": "node3:1", "error": "CONNECTION_FAILED"}


def test_listing_fails_if_no_node_responds(tmp_path: Path) -> None:
    silent = trail.NodeReads("node3:1", error=ConnectionFailed("Nobody there."))
    with pytest.raises(ConnectionFailed):
        trail._build_report(
            opened(tmp_path), [silent], 4, parse_period("", "", "UTC"), oldest=False
        )
