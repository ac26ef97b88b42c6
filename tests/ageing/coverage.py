"""Compares what a run has done with the product's own tables, so that nothing new is forgotten."""

from collections import Counter

from tests.ageing.ledger import RPCS, Ledger
from tests.ageing.pages import PAGES
from tests.ageing.replay import Replay

from tallystick import Kind
from tallystick_cli import command_table
from tallystick_ledger.state_rows import Table
from tallystick_node.storage.segment_chain import SEGMENTS_DIRECTORY

_MIN_SEGMENTS = 5
# No rule deletes rows of these tables.
_PERMANENT = """
    LEDGER PRINCIPAL NAME UNIT ACCOUNT ZONE LIST DEFERRED_UNIT RULES ADMISSION FORGOTTEN_KEY
    REFERENCE_WINDOW CHANGE_OVER NODE QUORUM UNIT_CONTROL
"""
_WRITE_RPCS = {"Submit", "SubmitStream", "NameLost", "OfferCertificates", "ReportBackup"}
# A report is a command in this panel of `--help`, or one that ends with one of these words.
_REPORT_PANEL = "Proofs and reports"
_REPORT_WORDS = {"list", "show", "status", "report", "bill", "reconcile", "market", "rows"}
# These describe a file or a relayer.
_OTHER_REPORTS = {"key show", "quote show", "genesis show", "bridge status"}


def gaps(ledger: Ledger, replay: Replay, segment_counts: Counter[str]) -> list[str]:
    pruned = {table.name for table, rows in replay.deleted.items() if rows}
    wanted = (RPCS.keys() - _WRITE_RPCS) | (_reports() - _OTHER_REPORTS) | {x.path for x in PAGES}
    missing = {
        "never executed": {each.name for each in set(Kind) - replay.executed},
        "never pruned": {each.name for each in Table} - pruned - {*_PERMANENT.split()},
        "not permanent": pruned & {*_PERMANENT.split()},
        "never read": {*wanted, "an envelope of a pruned key"} - ledger.used,
        "too few segments": {x for x, n in segment_counts.items() if n < _MIN_SEGMENTS},
    }
    return [f"{what}: {', '.join(sorted(names))}" for what, names in missing.items() if names]


def count_segments(ledger: Ledger) -> Counter[str]:
    nodes = (ledger.layout.node_directory(each.raft_id) for each in ledger.layout.nodes)
    return Counter({x.name: len([*x.rglob(f"{SEGMENTS_DIRECTORY}/*.segment")]) for x in nodes})


def _reports() -> set[str]:
    return {
        f"{name} {subcommand}".strip()
        for title, panel in command_table.panels().items()
        for name in panel
        for subcommand in getattr(command_table.load(name), "commands", [""])
        if title == _REPORT_PANEL or (subcommand or name) in _REPORT_WORDS
    }
