"""A real node whose days pass on request, on which bob sells to alice."""

import mmap
import shlex
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from tests.cli.admin.backup_commands import Run, burn
from tests.cluster.nodes import Nodes

from tallystick.environment import MACHINE
from tallystick_cluster.layout import create_cluster

_SITE = Path(__file__).parents[2] / "ageing" / "site"
_DAY_NS = 86_400 * 10**9


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    """Runs one node. It shares the test's clock, which starts at the next noon, UTC."""
    made = Nodes(create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns()))
    clock, real_ns = tmp_path / "clock", time.time_ns
    clock.write_bytes(bytes(16))
    with clock.open("r+b") as file:
        made.offset_ns = memoryview(mmap.mmap(file.fileno(), 16)).cast("q")
    made.offset_ns[0] = (_DAY_NS // 2 - real_ns()) % _DAY_NS
    made.environment = {"PYTHONPATH": str(_SITE), "AGEING_CLOCK": str(clock)}
    monkeypatch.setattr(time, "time_ns", lambda: real_ns() + made.offset_ns[0])
    object.__setattr__(MACHINE, "now_ns", time.time_ns)  # it is frozen, and widely imported
    try:
        made.start(env=made.environment)
        made.ready()
        yield made
    finally:
        object.__setattr__(MACHINE, "now_ns", real_ns)
        made.put_away()


class Seller:
    def __init__(self, nodes: Nodes, run: Run, directory: Path) -> None:
        self._nodes, self.run, self._backup = nodes, run, directory / "backup"
        self._first_day = datetime.fromtimestamp(time.time_ns() / 1e9, UTC).date()
        prices = directory / "prices.csv"
        prices.write_text("model,input,output\nlarge,1.001,5.003\n")
        self.command("principal new alice bob")
        self.command("unit new USD --issuer alice")
        for name in ("alice", "bob"):
            self.command(f"account open --unit USD --name {name}.usd -k {name}")
        self.command("issue alice.usd 100000000000 USD -k alice")
        self.command(f"card publish --from {prices} --provider bob --in 60 -k bob")
        nodes.offset_ns[0] += 120 * 10**9
        self.pass_days(0)
        self._card = self.command("card list -k bob")["cards"][0]["card"]

    def command(self, line: str) -> dict:
        done = self.run(*shlex.split(line), "--json")
        assert done.exit_code == 0, f"{line}: {done.out} {done.err}"
        return done.json

    def day(self, number: int) -> str:
        return str(self._first_day + timedelta(days=number))

    def pass_days(self, count: int) -> None:
        """Moves the clock, and the ledger's time with it."""
        self._nodes.offset_ns[0] += count * _DAY_NS
        self.command("issue alice.usd 1 USD -k alice")

    def sell(self, tokens: int) -> int:
        """Charges alice for `tokens` input tokens, and returns the sequence number."""
        terms = f"--card {self._card} --model large --tier standard"
        hold = self.command(f"reserve alice.usd bob.usd 30000000000 USD {terms} -k alice")["hold"]
        done = self.command(f"capture {hold} --usage input={tokens},output=7 --final -k bob")
        return done["receipt"]["sequence"]

    def export(self, out: object, more: str = "") -> dict:
        words = f"--format parquet --finished-days --principal bob -k bob --out {out} {more}"
        return self.command(f"export {words}")

    def billed(self) -> int:
        """Returns the total of the bills of all months, in minor units."""
        months = {self.day(0)[:7], self.day(20)[:7]}
        bills = [self.command(f"bill --month {each} -k bob")["bills"] for each in months]
        return sum(int(bill["total"]) for each in bills for bill in each)

    def back_up(self) -> None:
        self.command(f"backup {self._backup} -k auditor")

    def restore(self) -> None:
        """Loses everything since `back_up`."""
        self._nodes.kill()
        burn(self._nodes, 1)
        self.command(f"restore {self._backup} --decide --yes -k operator")
        self.command(f"restore {self._backup} {self._nodes.directory(1)}")
        self._nodes.start(env=self._nodes.environment)
        self._nodes.ready()
