"""Three nodes keep two days of log beside an S3 server, and correct an 89-day-old call."""

import os
import random
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from tests.ageing import clock, operators
from tests.ageing.archive import Archive
from tests.ageing.hub import Hub
from tests.ageing.ledger import USD, Ledger
from tests.ageing.traffic import Traffic
from tests.operations.s3_server import BUCKET, s3_server

from tallystick_cluster.interrupts import interrupt_on_signals

_URL = f"s3://{BUCKET}/ledger"


class Run:
    def __init__(self, stack: ExitStack) -> None:
        Path("s3").mkdir()
        self.server = stack.enter_context(s3_server(Path("s3").resolve()))
        clock.jump(-400 * clock.DAY_S - time.time() % clock.DAY_S)
        clock.jump(((clock.Month.current() + 1).first - clock.now().date()).days * clock.DAY_S)
        clock.jump(19 * clock.DAY_S)  # so that the run ends long after the start of a month
        settings = {"URL": _URL, "KEEP_DAYS": "2", "POLL_S": "0.5"}
        os.environ |= {f"TALLYSTICK_ARCHIVE__{name}": value for name, value in settings.items()}
        self.ledger = ledger = Ledger(stack, random.Random(1))
        self.traffic = Traffic(ledger, 1)
        operators.set_up(ledger)
        self.hub, self.archive = Hub(ledger), Archive(ledger.directory, Path(), "")
        command = [Path(sys.executable).with_name("tallystick"), "backup", _URL, "--follow"]
        writer = subprocess.Popen([*command, "--every", "0.5", "-k", "operator.audit"])
        stack.enter_context(writer)
        stack.callback(writer.kill)

    def age(self) -> None:
        ledger, hub = self.ledger, self.hub
        hub.start(with_auditor=False)
        self.old = [hub.call("acme", "own") for _ in range(2)]
        self.repriced, self.price = self.traffic.charge_by_new_card()
        self.old_bill = f"bill --month {clock.Month.current()} -k shop"
        self.archive.pass_days([70])
        self.expected_bill = ledger.json(self.old_bill)
        self.archive.pass_days([10])
        self.last = hub.call("acme", "own").sequence  # in an epoch of which no node has excerpts
        self.archive.pass_days([6, 1, 1, 1])
        clock.wait_for(lambda: self.archive.first_local_sequence() > self.last, "deletion")

    def check_reads(self) -> None:
        ledger = self.ledger
        assert self.expected_bill["bills"]
        assert ledger.json(f"{self.old_bill} --rebuild") == self.expected_bill
        ledger.command(f"receipt acme.USD {self.old[0].sequence} --out receipt -k acme")
        ledger.command("verify receipt")

    def correct(self) -> None:
        ledger, before = self.ledger, self._balance()
        refunded, disputed = self.old
        ledger.client.payments.refund(refunded.sequence, 7, signer=ledger.keys["shop"])
        ledger.command(f"dispute open {disputed.sequence} 0.00000005 USD --days 0.5 -k acme")
        ledger.client.disputes.answer(disputed.sequence, 30, signer=ledger.keys["shop"])
        assert self._balance() == before + 7 + 30
        ledger.command(f"reprice {self.repriced} --usage input=50 -k seller")
        assert self._balance("buyer") == 10_000 * USD - 50 * self.price

    def check_outage(self) -> None:
        """The S3 server accepts connections, but never responds."""
        ledger, hub = self.ledger, self.hub
        bill = ledger.json("bill -k shop")
        ledger.restart()  # which empties the nodes' caches
        self.server.send_signal(signal.SIGSTOP)
        assert ledger.json("bill -k shop")["bills"] == bill["bills"] != []
        assert ledger.json(self.old_bill) == self.expected_bill
        calls, before = [hub.call("acme", "own")], self._balance()
        today = f"--from {clock.now().date()} --to {clock.Month.current().end}"
        assert ledger.json(f"statement -a lab.hub {today} -k lab --rebuild")
        with ThreadPoolExecutor() as pool:
            pending, waits_s = pool.submit(self._refund_last), []
            while not pending.done():
                started_s = time.monotonic()
                ledger.client.units.issue("USD", "acme.USD", 1, signer=ledger.keys["treasury"])
                waits_s.append(time.monotonic() - started_s)
                time.sleep(0.05)
        print(f"The slowest of {len(waits_s)} payments took {max(waits_s):.3f} s")
        error = pending.exception()
        assert "archive" in str(error), error
        assert error.retryable
        page = hub.request("acme", "/v1/calls").json()
        assert [each["receipt"] for each in page["data"]] == [each.sequence for each in calls]
        self.server.send_signal(signal.SIGCONT)
        self._refund_last(clock.TIMEOUT_S)
        assert self._balance() == before + len(waits_s) + 5

    def _refund_last(self, deadline_s: float = 8) -> None:
        options = {"signer": self.ledger.keys["shop"], "deadline_s": deadline_s}
        self.ledger.client.payments.refund(self.last, 5, idempotency_key="x", **options)

    def _balance(self, name: str = "acme") -> int:
        return self.ledger.client.accounts.balance(f"{name}.USD", signer=self.ledger.keys[name])


def main() -> None:
    with interrupt_on_signals(), ExitStack() as stack:
        run = Run(stack)
        run.age()
        run.check_reads()
        run.correct()
        run.check_outage()


if __name__ == "__main__":
    main()
