"""The lint rule that gateway, console and relayer use the SDK as any other program does."""

import ast
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from tests.tidy.public_modules import PUBLIC
from tests.tidy.python_rules import imported_names
from tests.tidy.source import Finding, Source, module_parts

_ROOT: Final = Path(__file__).parents[2]
_FOLDERS: Final = {
    "tallystick": _ROOT / "client",
    "tallystick_cli": _ROOT / "cli",
    "tallystick_ledger": _ROOT / "ledger",
}
_CLIENTS: Final = frozenset({"tallystick_bridge", "tallystick_console", "tallystick_gateway"})

# Internal name: (the modules that may use it, the reason). A name stays internal unless users
# need it too.
EXCEPTIONS: Final = {
    # These know nothing of the ledger.
    "texts.csv_tables": ("customers/staff_table", "all programs split CSV files alike"),
    "texts.escaping": ("*", "all programs escape users' text alike"),
    "texts.free_text": ("customers/*", "all tables follow one rule for titles"),
    "texts.table_units": ("customers/member_import", "all tables spell units alike"),
    "texts.settings_files": ("*", "all programs report a bad setting alike"),
    "texts.text_files": ("*", "all programs decode and replace files alike"),
    "errors.missing_extras": ("runtime/supervisor", "says how to install an extra of this project"),
    "base.blocking_calls": ("setup cli/joining", "runs a coroutine for a blocking caller"),
    # These are parts of the `tallystick` command, or show the same report as one.
    "tallystick_cli.support": ("cli/* commands auditor/*", "subcommands share options and output"),
    "tallystick_cli.commands.trail": ("auditor/reports", "shows the report of `tallystick trail`"),
    "tallystick_cli.support.operators.cluster_health": (
        "monitoring/node_check",
        "judges as `tallystick status` does",
    ),
    "tallystick_cli.support.invitations": (
        "pages/providers",
        "writes the file that a command reads",
    ),
    # The SDK has the other side of these, and the two must agree.
    "prices._server_usage": ("apis/* calls/recount", "`reconcile` reads usage as the gateway did"),
    "prices._rejections": ("price_lists", "a route and a rate card refuse the same price lists"),
    "holding.offers": ("calls/x402", "x402 and `holds.accept` compare a hold with an offer alike"),
    "statements._charges": (
        "billing/* customers/call_history",
        "`reconcile` and the gateway must find the same charge in a record",
    ),
    "reading.whole_calls": (
        "billing/* customers/claims pages/call",
        "the gateway, the console and `refund --call` see the same call",
    ),
    "renewals.expiries": ("monitoring/*", "`status` and the gateway announce the same renewals"),
    "renewals.old_rules": ("runtime/components routes", "the applications need the same rules"),
    "renewals.mandates": ("calls/mandates hub/joining", "recognizes what `mandate renew` did"),
    "tallystick_ledger.proofs.consistency": ("http/customer", "serves what `verify` asks for"),
    "reading.price_comparison.WITHDRAWN": ("selling/*", "no model may have this reserved name"),
    "cross_ledger.route_offers.sign_offers": ("http_server", "signs what the payer's SDK verifies"),
    # The cache's layouts must stay free to change.
    "statements.internal": (
        "console pages/* reports/* web/app",
        "the console and `bill` keep their caches and compute their figures alike",
    ),
    # One caller needs each of these, and a node gives it no more than any other client.
    "cross_ledger.history_search": ("top_up/debits", "searches a history on two nodes"),
    "reading.change_pages.ChangeQuery": ("ledger_connections", "streams records with cursors"),
    "client._delegation_chain": ("customers/ledger_reads", "reads the keys above a SPEND key"),
    "client._connection": (
        "top_up/debits ledger_connections billing/ledger_health customers/enrolment",
        "for the search and the stream above, a server's profile, the leader and the address book",
    ),
}


def public_sdk_only(source: Source) -> Iterator[Finding]:
    for line, used in internal_uses(source):
        if not any(
            covers(name, pattern, source.path, used)
            for name, (files, _) in EXCEPTIONS.items()
            for pattern in files.split()
        ):
            yield Finding(source.path, line, f"uses the SDK's internal {used}: use a public name")


def covers(name: str, pattern: str, path: str, used: str) -> bool:
    """Whether the exception for `name` in the modules `pattern` allows a file's use of a name."""
    module = "/".join(module_parts(path)[1:])
    return f"{used}.".startswith(f"{name}.") and fnmatch(module, pattern)


def internal_uses(source: Source) -> Iterator[tuple[int, str]]:
    """Yields the line and name of each internal import, and each private attribute of a client."""
    if not source.is_python or source.package not in _CLIENTS:
        return
    for line, name in imported_names(source.nodes()):
        if _is_internal(name):
            yield line, name.removeprefix("tallystick.")
    for node in source.nodes():
        is_private = isinstance(node, ast.Attribute) and fnmatch(node.attr, "_[a-z]*")
        if is_private and "client" in ast.unparse(node.value):
            yield node.lineno, f"client.{node.attr}"


def _is_internal(name: str) -> bool:
    parts = name.split(".")
    if parts[0] not in _FOLDERS or name in _FOLDERS:
        return False
    path = _FOLDERS[parts[0]].joinpath(*parts)
    if path.is_dir() or path.with_suffix(".py").exists():
        return name not in PUBLIC
    return name.rpartition(".")[0] not in PUBLIC or fnmatch(parts[-1], "_[!_]*")
