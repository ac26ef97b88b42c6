"""Three nodes on small file systems recover by themselves, beside a real writer and S3 server.

An hour of the run is a jump of the clock and one epoch of transfers. The disks fill twice: while
the writer is stopped, and while a learner never starts. With a release's version as the argument,
that release's nodes fill the disks, and today's must free them.
"""

import json
import operator
import os
import random
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

from tests.ageing import clock, operators
from tests.ageing.archive import Archive
from tests.ageing.ledger import Ledger
from tests.operations.s3_server import BUCKET, s3_server
from tests.released.programs import RELEASES, python_sources

from tallystick import errors
from tallystick_cluster import manage
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_ledger import rules
from tallystick_loadtests.distance.proxy import DelayingProxy
from tallystick_node.storage.disk_space import total_bytes

_URL = f"s3://{BUCKET}/ledger"
_MIB, _HOUR_S = 1 << 20, 3_600
DISK_MIB, FREE_MIB = 64, 16
_BACKLOG_TIMEOUT_S = 400  # the writer and three nodes each execute days of log again
ENVELOPES_AN_HOUR, TRANSFERS_AN_ENVELOPE = 8, 1_024
# The limits that grow with a disk, at about a thousandth of their usual values.
_SCALED_LIMITS = {
    "EPOCH_RECORD_BITS": 13,
    "SEGMENT_BYTES": _MIB,
    "SEALED_ROWS_BYTES": _MIB // 4,
    "SEALED_AT_ONCE_BYTES": _MIB // 4,
    "LOG_WRITE_BUFFER_BYTES": 2 * _MIB,
    "LOG_WRITE_BUFFER_STEP_BYTES": _MIB // 4,
    "TABLE_WRITE_BUFFER_BYTES": _MIB,
    "MAX_WAL_BYTES": 4 * _MIB,
    "RESERVE_STEP_BYTES": _MIB,
    "HISTORY_CHUNK_RECORDS": 8_192,
    "SEGMENT_CHUNK_BYTES": 256 * 1_024,
}


class Run:
    """`paid` counts the acknowledged transfers, each of one minor unit."""

    def __init__(self, stack: ExitStack, rules_version: int) -> None:
        self.stack, self.paid, self.writer = stack, 0, None
        Path("s3").mkdir()
        stack.enter_context(s3_server(Path("s3").resolve()))
        clock.jump(-60 * clock.DAY_S)
        settings = {"URL": _URL, "KEEP_DAYS": "2", "POLL_S": "0.5"}
        os.environ |= {f"TALLYSTICK_ARCHIVE__{name}": value for name, value in settings.items()}
        os.environ["AGEING_NODE_LIMITS"] = json.dumps(_SCALED_LIMITS)
        mounts = stack.enter_context(ExitStack())  # unmounted after the nodes have stopped
        self.ledger = ledger = Ledger(stack, random.Random(1))
        self.archive = Archive(ledger.directory, Path(), "")
        operators.upgrade_rules(ledger, rules_version)
        for name in "acme", "shop":
            ledger.register(name)
            ledger.open_account(name, funds=10**9 if name == "acme" else 0)
        manage.stop_nodes(ledger.layout)
        self.stores = [ledger.layout.node_directory(each) / "db" for each in (1, 2, 3)]
        for store in self.stores:
            _move_to_small_disk(store, mounts)
        manage.start_all(ledger.layout, clock.TIMEOUT_S)

    def start_writer(self) -> None:
        command = [Path(sys.executable).with_name("tallystick"), "backup", _URL, "--follow"]
        self.writer = subprocess.Popen([*command, "--every", "0.5", "-k", "operator.audit"])
        self.stack.enter_context(self.writer)
        self.stack.callback(self.writer.kill)

    def stop_writer(self) -> None:
        self.writer.terminate()
        self.writer.wait()

    def pay_for_an_hour(self) -> int:
        """Returns the sequence number of the last envelope's first transfer."""
        clock.jump(_HOUR_S)
        payments, signer = self.ledger.client.payments, self.ledger.keys["acme"]
        rows = [[each] * TRANSFERS_AN_ENVELOPE for each in ("acme.USD", "shop.USD", 1)]
        for _ in range(ENVELOPES_AN_HOUR):
            try:
                (receipt,) = payments.transfer_many(*rows, signer=signer)
            except errors.BatchInterrupted as error:
                raise error.__cause__ from None  # the final balance shows that none was paid
            self.paid += TRANSFERS_AN_ENVELOPE
        return receipt.sequence

    def run_as_usual(self, hours: int) -> None:
        """Pays while the writer and deletion keep up."""
        for hour in range(hours, 0, -1):
            sequence = self.pay_for_an_hour()
            if hour % 6 == 1:
                self._wait_for_deletion(sequence)

    def leave_free(self, size_mib: int) -> None:
        """Gives the rest of each disk to another program, so that it fills within days."""
        for store in self.stores:
            (store / "ballast").write_bytes(bytes(shutil.disk_usage(store).free - size_mib * _MIB))

    def pay_until_full(self) -> int:
        """Returns the hours after which every disk refuses payments."""
        for hour in range(200):
            try:
                self.pay_for_an_hour()
                time.sleep(0.3)  # the nodes measure their disks twice a second
            except errors.StorageFull:
                time.sleep(3)  # a node may free its write buffers, or pass the leadership on
                with suppress(errors.StorageFull):
                    self.pay_for_an_hour()
                    continue
                self.ledger.check_nodes()
                return hour
        raise AssertionError("the disks have not filled")

    def wait_until_payments_resume(self) -> float:
        """Returns the seconds until a payment has succeeded, and the backlog is deleted."""
        started_s = time.monotonic()

        def pays() -> bool:
            self.ledger.check_nodes()
            with suppress(errors.StorageFull):
                signer = self.ledger.keys["acme"]
                self.ledger.client.payments.transfer("acme.USD", "shop.USD", 1, signer=signer)
                self.paid += 1
                return True
            return False

        clock.wait_for(pays, "payments", _BACKLOG_TIMEOUT_S)
        # A disk at its margin takes a payment now and then, even before anything is deleted.
        self._wait_for_deletion(self.paid)
        return time.monotonic() - started_s

    def require_reason(self, text: str) -> None:
        def is_said() -> bool:
            problems = self.ledger.json("status -k operator.audit")["problems"]
            return any("deletes no old log" in each and text in each for each in problems)

        clock.wait_for(is_said, f"`status` to say: {text}")
        print(self.ledger.command("status -k operator.audit"))
        assert text in (self.ledger.layout.node_directory(1) / manage.LOG_FILE).read_text()

    def require_receipt_from_a_slow_bucket(self, sequence: int) -> None:
        direct = os.environ["AWS_ENDPOINT_URL"].removeprefix("http://")
        proxy = self.stack.enter_context(DelayingProxy())
        os.environ["AWS_ENDPOINT_URL"] = f"http://{proxy.forward(direct, 50)}"
        self.ledger.restart()
        assert self.archive.first_local_sequence() > sequence
        started_s, attempts = time.monotonic(), count(1)

        def arrives() -> int:
            """A proof reads 32 of these small epochs. Each attempt goes on where the last ended."""
            attempt = next(attempts)
            with suppress(errors.ArchiveUnavailable):
                self.ledger.command(f"receipt acme.USD {sequence} --out receipt -k acme")
                return attempt
            return 0

        attempt = clock.wait_for(arrives, "the receipt")
        took_s = time.monotonic() - started_s
        print(f"An old receipt from a bucket 50 ms away: {took_s:.1f} s, at attempt {attempt}")
        self.ledger.command("verify receipt")

    def require_each_paid_once(self) -> None:
        ledger = self.ledger
        assert ledger.client.accounts.balance("shop.USD", signer=ledger.keys["shop"]) == self.paid
        clock.wait_for(lambda: ledger.json("status --digest")["digests_agree"], "equal states")
        print(f"Each of {self.paid:,} transfers was paid once")

    def stored_mib(self) -> float:
        """Returns the most that a node stores."""
        ballast = (total_bytes([each / "ballast"]) for each in self.stores)
        used = (shutil.disk_usage(each).used for each in self.stores)
        return max(map(operator.sub, used, ballast)) / _MIB

    def _wait_for_deletion(self, sequence: int) -> None:
        """Waits until each node's base is within six hours of a record."""

        def has_deleted() -> bool:
            self.ledger.check_nodes()
            bases = (each.get("base_sequence", 0) for each in self.archive.metrics())
            return min(bases) > sequence - 6 * ENVELOPES_AN_HOUR * TRANSFERS_AN_ENVELOPE

        clock.wait_for(has_deleted, "deletion", _BACKLOG_TIMEOUT_S)


def _move_to_small_disk(directory: Path, mounts: ExitStack) -> None:
    before = directory.rename(directory.with_suffix(".before"))
    directory.mkdir()
    options = f"-osize={DISK_MIB}m,mode=700"
    subprocess.run(["mount", "-t", "tmpfs", options, "none", directory], check=True)
    mounts.callback(subprocess.run, ["umount", directory], check=True)
    shutil.copytree(before, directory, dirs_exist_ok=True)


def _outage_of_the_writer(run: Run, release: str) -> None:
    run.stop_writer()
    if release:
        todays = os.environ["PYTHONPATH"]
        os.environ["PYTHONPATH"] = f"{todays}{os.pathsep}{python_sources(RELEASES[release])}"
        run.ledger.restart()
        os.environ["PYTHONPATH"] = todays
    hours = run.pay_until_full()
    print(f"Without the writer, full after {hours} hours, at {run.stored_mib():.0f} MiB")
    if release:
        run.ledger.restart()
    run.require_reason("backup --follow")
    run.start_writer()
    print(f"Recovered {run.wait_until_payments_resume():.1f} s after the writer's start")


def _outage_by_a_learner(run: Run) -> None:
    run.ledger.invite_a_node_that_never_starts()
    print(f"With a learner, full after {run.pay_until_full()} hours")
    run.require_reason("tallystick node remove 4")
    run.ledger.command("node remove 4")
    print(f"Recovered {run.wait_until_payments_resume():.1f} s after its removal")


def main(release: str = "") -> None:
    with interrupt_on_signals(), ExitStack() as stack:
        run = Run(stack, rules.FOURTH if release else rules.NEWEST)  # which that release knows
        run.start_writer()
        old = [run.pay_for_an_hour() for _ in range(12)][-1]
        run.run_as_usual(48)
        usual_mib = run.stored_mib()
        run.leave_free(FREE_MIB)
        _outage_of_the_writer(run, release)
        run.run_as_usual(6)
        after_mib = run.stored_mib()
        print(f"A node usually stores {usual_mib:.0f} MiB, and now {after_mib:.0f}")
        assert after_mib < 1.25 * usual_mib
        if not release:
            _outage_by_a_learner(run)
        run.require_each_paid_once()
        if not release:
            run.require_receipt_from_a_slow_bucket(old)


if __name__ == "__main__":
    main(*sys.argv[1:])
