"""The report commands."""

import json
import re
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.ageing.clock import Month
from tests.ageing.hub import ZONE, Hub
from tests.ageing.ledger import Ledger
from tests.ageing.past import Past
from tests.ageing.reads import proved
from tests.ageing.traffic import Traffic

from tallystick_cli.commands.export import Format

# Their output must never change, except for `_ABOUT_TODAY`.
_OF_THE_PAST = (
    "history buyer.USD -n 1000 --since {first} --until {end} -k buyer",
    "history lab.hub --since {first} --until {end} -k lab",
    "show {charges[card]} -k seller",
    "show {charges[quote]} -k buyer",
    "show {charges[meter]} -k seller",
    "statement --principal buyer --from {first} --to {end} --details -k buyer",
    "statement --principal sponsor --from {first} --to {end} -k sponsor",
    "bill --month {month} -k seller --json",
    "bill buyer --month {month} -k buyer",
    "bill --month {month} -k shop",
    "bill sponsor --month {month} -k sponsor",
    "grant report {grant} -k sponsor",
    "repeated --principal buyer --from {first} --to {end} -k buyer",
    "trail operators --since {first} --until {end}",
    "top-up list --from {first} --to {end}",
)
_ABOUT_TODAY = re.compile(r"(so far|final):|(, as of|float available|daily remaining) .*")
_EXPORTERS = {
    Format.CSV: ["sponsor"],
    Format.PARQUET: ["buyer"],
    Format.FOCUS: ["buyer", "sponsor"],
    Format.INVOICE: ["seller"],
    Format.KEYS: ["shop"],
}
# They describe the present, so they only have to succeed.
_OF_THE_PRESENT = (
    *("status", "cluster status", "rules show", "proposal list", "trail reads", "market"),
    *("principal list", "unit list", "key list", "name list model", "card list --all"),
    *("gateway keys", "gateway customers", "gateway providers", "checkpoint latest.note"),
    "gateway customer show team",
    "provider list -k operator.audit",
    "account list -k buyer",
    "account show buyer.USD -k buyer",
    "card show {card}",
    "channel show {channel} -k buyer",
    "claim list --all -k buyer",
    "dispute list --all -k buyer",
    "grant list --all -k sponsor",
    "hold list buyer.USD -k buyer",
    "key recovery --principal forgetful -k operator.audit",
    "key registered buyer -k buyer",
    "limit list -k acme",
    "mandate list --all -k buyer",
    "members save members.json",
    "netting show IOU -k treasury",
    "rows quote -k seller",
    f"zone show {ZONE}",
    "backup backup -k operator.audit",
    "audit backup",
)


class Reports:
    def __init__(self, ledger: Ledger, traffic: Traffic, hub: Hub, past: Past) -> None:
        self._ledger, self._traffic, self._hub, self._past = ledger, traffic, hub, past

    def remember(self) -> None:
        """Runs the reports about the latest burst."""
        remember, month = self._past.remember, Month.current()
        for template in _OF_THE_PAST:
            remember(template, self._report, self._fill(template))
        for kind in Format:
            for owner in _EXPORTERS[kind]:
                remember(f"export {kind} of {owner}", self._export, kind, owner, month)
        sequence = self._traffic.charges["card"]
        remember("receipt", self._receipt, sequence)
        saved = Path("receipt").rename(f"{sequence}.tlog-proof")
        remember("verify", self._report, f"verify {saved}")
        remember("reconcile", self._reconcile, self._write_request_log(month), month)

    def check_present(self) -> None:
        for template in _OF_THE_PRESENT:
            with self._past.checking(template):
                self._ledger.command(self._fill(template))

    def _fill(self, template: str) -> str:
        month, traffic = Month.current(), self._traffic
        ids = {name: getattr(traffic, name).hex() for name in ("card", "grant", "channel")}
        period = {"month": month, "first": month.first, "end": month.end}
        return template.format(**period, **ids, charges=traffic.charges)

    def _report(self, line: str, exit_codes=(0,)) -> str:
        """Runs a command, sometimes without the local history cache."""
        has_cache = line.startswith(("statement", "bill", "export", "grant report"))
        rebuilds = has_cache and self._past.rng.random() < 0.3
        output = self._ledger.command(f"{line} --rebuild" if rebuilds else line, exit_codes)
        return _ABOUT_TODAY.sub("", output)

    def _export(self, kind: Format, owner: str, month: Month):
        period = f"--from {month.first} --to {month.end}"
        with TemporaryDirectory(dir=".") as folder:
            out = f"--format {kind} --out {folder}/export"
            self._report(f"export {out} --principal {owner} {period} -k {owner}")
            files = sorted(each for each in Path(folder).rglob("*") if each.is_file())
            return "".join(each.read_text(errors="backslashreplace") for each in files)

    def _receipt(self, sequence: int):
        Path("receipt").unlink(missing_ok=True)
        self._ledger.command(f"receipt buyer.USD {sequence} --out receipt -k buyer")
        self._ledger.command("verify receipt")
        return proved(Path("receipt").read_text())

    def _write_request_log(self, month: Month) -> Path:
        """Logs more tokens than were paid for one call, which only its rate card can price."""
        lines = [asdict(x) | {"request_id": x.hold} for x in self._hub.calls if x.model == "joined"]
        lines[0]["completion_tokens"] += 100
        path = Path(f"requests-{month}.jsonl")
        path.write_text("\n".join(map(json.dumps, lines)))
        return path

    def _reconcile(self, log: Path, month: Month) -> str:
        period = f"--since {month.last} --until {month.end}"
        return self._report(f"reconcile lab.hub --log {log} {period} -k lab", (1,))
