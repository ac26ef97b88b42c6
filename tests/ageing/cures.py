"""Real nodes whose disks are full, and an operator who does exactly what `status` or a guide says.

Each case stops deletion, lets a backlog of log grow, and shrinks the disks until they are full. The
cure has worked once the nodes have deleted log, and accept payments on the same disks.
"""

import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.ageing import clock, operators
from tests.ageing.archive import Archive
from tests.ageing.ledger import Ledger
from tests.ageing.site import small_disks

from tallystick import PrincipalType, Scope, errors
from tallystick_cluster import manage
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_ledger.records import Key, KeyOperation
from tallystick_node.admin.key_backup import back_up_keys

MARGIN_BYTES = 128 * 1_024
TRANSFERS_A_DAY = 1_500
_SCALED_LIMITS = {
    "SEGMENT_ENTRIES": 1,
    "SEGMENT_BYTES": 8_192,
    "SNAPSHOT_LOG_FACTOR": 1,
    "MAX_MARGIN_BYTES": MARGIN_BYTES,
    "MAX_SIZE_PER_MESSAGE": 8_192,
}
_LOG = Path("writer.log")


class Run:
    """`paid` is the sum of the acknowledged transfers, and `running` are the nodes that run."""

    def __init__(self, stack: ExitStack, node_count: int, keep_days: int = 2) -> None:
        self.stack, self.paid, self.running = stack, 0, {*range(1, node_count + 1)}
        clock.jump(3_600 - 90 * clock.DAY_S - time.time() % clock.DAY_S)
        self.set_archive("archive", keep_days)
        os.environ["AGEING_NODE_LIMITS"] = json.dumps(_SCALED_LIMITS)
        os.environ["AGEING_SMALL_DISKS"] = "1"
        self.ledger = ledger = Ledger(stack, random.Random(1), node_count)
        self.command = ledger.command
        operators.upgrade_rules(ledger)
        ledger.register("acme")
        ledger.open_account("acme", funds=10**15)
        ledger.open_account("treasury")

    def set_archive(self, folder: str, keep_days: int = 2) -> None:
        self.folder = Path(folder).resolve()
        settings = {"URL": str(self.folder), "KEEP_DAYS": str(keep_days), "POLL_S": "0.3"}
        os.environ |= {f"TALLYSTICK_ARCHIVE__{name}": value for name, value in settings.items()}

    def require_two_of_three_operators(self) -> None:
        for name in "bob", "carol":
            self.ledger.register(name, PrincipalType.OPERATOR)
        self.command("rules quorum 2")

    def start_writer(self, key: str = "operator.audit", **variables: str) -> None:
        command = [Path(sys.executable).with_name("tallystick"), "backup", self.folder, "--follow"]
        with _LOG.open("w") as log:
            self.writer = subprocess.Popen(
                [*command, "--every", "0.3", "-k", key],
                stdout=log,
                stderr=log,
                env=os.environ | variables,
            )
        self.stack.enter_context(self.writer)
        self.stack.callback(self.writer.kill)

    def stop_writer(self) -> None:
        self.writer.terminate()
        self.writer.wait()

    def pay(self, count: int = 1) -> bool:
        """Returns False if the disks are full. Random amounts keep the log from compressing."""
        amounts = [self.ledger.rng.randrange(1, 2**32) for _ in range(count)]
        accounts = (["acme.USD"] * count, ["treasury.USD"] * count)
        try:
            self.ledger.client.payments.transfer_many(
                *accounts, amounts, signer=self.ledger.keys["acme"]
            )
        except errors.TallystickError as error:
            if not isinstance(error.__cause__ or error, errors.StorageFull):
                raise
            return False
        self.paid += sum(amounts)
        return True

    def pay_for_days(self, count: int) -> None:
        for _ in range(count):
            clock.jump(clock.DAY_S)
            assert self.pay(TRANSFERS_A_DAY)

    def run_as_usual(self, key: str = "operator.audit") -> None:
        """Pays beside the writer until each node has deleted log, and has no step left."""
        self.start_writer(key)
        self.pay_for_days(6)
        self.wait_for_archive()

    def wait_for_archive(self) -> None:
        def is_current(metrics: dict[str, float]) -> bool:
            end = self.ledger.client.status().next_sequence
            with suppress(FileNotFoundError):
                manifest = json.loads((self.folder / "backup.json").read_text())
                epoch = manifest.get("epoch", {}).get("number")
                is_signed = metrics["verified_epoch"] == metrics["signed_epoch"] == epoch
                return manifest["next_sequence"] == end and is_signed and metrics["lag_records"] < 2
            return False

        clock.wait_for(lambda: all(map(is_current, self.metrics())), "the archive")
        before = self.each("rounds_total")
        clock.wait_for(
            lambda: all(map(lambda x, y: x > y + 1, self.each("rounds_total"), before)), "a round"
        )

    def metrics(self) -> list[dict[str, float]]:
        found = Archive(self.ledger.directory, self.folder, "").metrics()
        nodes = self.ledger.layout.nodes
        return [x for x, node in zip(found, nodes, strict=True) if node.raft_id in self.running]

    def each(self, metric: str) -> list[float]:
        return [each.get(metric, 0) for each in self.metrics()]

    def store(self, raft_id: int) -> Path:
        return self.ledger.layout.node_directory(raft_id) / "db"

    def leave_margin(self, share: float) -> None:
        """Sizes each disk so that the room for deletion and this share of the margin are free."""

        def sizes() -> dict[int, int]:
            nodes = self.ledger.json("status -k operator", (0, 1))["nodes"]
            reports = {x["raft_id"]: x["details"]["old_log"] for x in nodes if "raft_id" in x}
            rooms = {raft_id: each["deletion_bytes"] for raft_id, each in reports.items()}
            return {x: small_disks.used_bytes(self.store(x)) + rooms[x] for x in self.running}

        def settled() -> dict[int, int]:
            before = sizes()
            time.sleep(1)  # the nodes seal their last block, and measure their disks
            return before if before == sizes() else {}

        for raft_id, size in clock.wait_for(settled, "steady disks").items():
            self.set_size(raft_id, size + int(share * MARGIN_BYTES))

    def set_size(self, raft_id: int, size_bytes: int) -> None:
        new = self.store(raft_id).with_name("new-size")
        new.write_text(str(size_bytes))
        new.replace(new.with_name(small_disks.SIZE_FILE))

    def fill_disks(self, reason: str, margin_share: float = 0.8) -> str:
        """Returns the reason for not deleting, once each node gives one that has this text."""
        self.leave_margin(margin_share)
        self.first_local = max(self.each("first_local_sequence"))

        def reasons() -> list[str]:
            problems = self.ledger.json("status -k operator", (0, 1))["problems"]
            full = [each for each in problems if "has a full disk" in each]
            said = [each for each in problems if "deletes no old log" in each and reason in each]
            return said if len(full) == len(said) == len(self.running) else []

        said = clock.wait_for(reasons, f"`status` to say: {reason}")[0]
        print(said)
        assert not self.pay()
        return said

    def require_payments(self, *, has_deleted: bool = True) -> None:
        def is_deleted() -> bool:
            return min(self.each("first_local_sequence")) > self.first_local

        clock.wait_for(lambda: not has_deleted or is_deleted(), "deletion")
        clock.wait_for(self.pay, "payments")
        ledger = self.ledger
        balance = ledger.client.accounts.balance("treasury.USD", signer=ledger.keys["treasury"])
        assert balance == self.paid
        clock.wait_for(lambda: ledger.json("status --digest", (0, 1))["digests_agree"], "digests")

    def lose_node(self, raft_id: int) -> None:
        back_up_keys(self.ledger.layout.node_directory(raft_id))
        manage.kill_node(self.ledger.layout, raft_id)
        self.running.remove(raft_id)
        shutil.rmtree(self.ledger.layout.node_directory(raft_id))


def _printed_command(text: str, start: str) -> str:
    return re.search(rf"`tallystick ({start}[^`]*)`", text)[1]


def _stop_writer_until_full(run: Run, margin_share: float = 0.8) -> str:
    run.stop_writer()
    run.pay_for_days(4)
    return run.fill_disks("the archive is more than an hour behind", margin_share)


def the_writers_key_expires(stack: ExitStack) -> None:
    run = Run(stack, 1)
    run.command("key add auditor --scope audit --days 7")
    run.run_as_usual("auditor")
    run.pay_for_days(4)
    assert run.writer.wait(clock.TIMEOUT_S) == 1
    said = run.fill_disks("If its key has expired")
    run.command(_printed_command(said, "key add").replace("NAME", "second"))
    run.start_writer("second")
    run.require_payments()


def a_quorum_replaces_the_key_while_a_thief_floods(stack: ExitStack) -> None:
    """The thief has Carol's key. Bob first signs the thief's proposal by mistake."""
    run = Run(stack, 3)
    run.require_two_of_three_operators()
    run.run_as_usual()
    said = _stop_writer_until_full(run)
    client, thief = run.ledger.client, run.ledger.keys["carol"]
    junk = Key(KeyOperation.REVOKE, run.ledger.new_key().public_key, thief.principal)
    ordered = 0
    with suppress(errors.StorageFull):
        while ordered < 100:
            with suppress(errors.RecordRefused):
                client.send(junk, signer=thief)
            ordered += 1
    assert 21 <= ordered <= 3 * 21, ordered  # 8 KiB through each node that leads
    add = _printed_command(said, "key add")
    run.command(add.replace("NAME", "mistake"))
    run.command(f"proposal withdraw {client.orders()[-1].number}")
    for line in f"key revoke {thief.public_key.hex()} -k operator", add.replace("NAME", "second"):
        run.command(line)
        run.command(f"proposal sign {client.orders()[-1].name} -k bob")
    assert not client.orders()
    run.start_writer("second")
    run.require_payments()


def the_provider_who_ran_the_writer_vanishes(stack: ExitStack) -> None:
    run = Run(stack, 3)
    run.ledger.register("carol", PrincipalType.OPERATOR)
    run.ledger.add_key("carol", Scope.AUDIT)
    run.run_as_usual("carol.audit")
    run.lose_node(3)
    said = _stop_writer_until_full(run)
    run.command(f"provider remove 3 --holds {run.ledger.keys['carol'].public_key.hex()}")
    run.command(_printed_command(said, "key add").replace("NAME", "second"))
    run.start_writer("second")
    run.require_payments()


def a_lost_voter_is_recovered(stack: ExitStack) -> None:
    """The writer was on its machine, and returns only after the node."""
    run = Run(stack, 3)
    run.run_as_usual()
    run.lose_node(3)
    _stop_writer_until_full(run)
    run.command(f"node recover {run.ledger.layout.node_directory(3)}")
    run.running.add(3)
    run.start_writer()
    run.require_payments()


def a_quorum_removes_a_learner(stack: ExitStack) -> None:
    run = Run(stack, 3)
    run.run_as_usual()
    run.ledger.invite_a_node_that_never_starts()
    run.require_two_of_three_operators()
    run.pay_for_days(4)
    remove = _printed_command(run.fill_disks("node 4 is a learner"), "node remove")
    for operator in "operator", "bob":
        run.command(f"{remove} -k {operator}")
    run.require_payments()


def another_program_takes_the_margin(stack: ExitStack) -> None:
    """The outage also lasts past midnight, when the leader wants to end the epoch."""
    run = Run(stack, 3)
    run.run_as_usual()
    _stop_writer_until_full(run, margin_share=0.1)
    clock.jump(clock.DAY_S)
    logs = [run.store(each).with_name(manage.LOG_FILE) for each in run.running]
    clock.wait_for(lambda: any("stalled_leader" in x.read_text() for x in logs), "a stalled tick")
    run.start_writer()
    run.require_payments()
    reads = run.ledger.json("trail reads -k operator")
    assert "GetBlocks" in json.dumps(reads)


def a_clock_was_ten_days_ahead(stack: ExitStack) -> None:
    run = Run(stack, 1)
    run.run_as_usual()
    run.stop_writer()
    for days in 10, -10:
        manage.stop_nodes(run.ledger.layout)
        clock.jump(days * clock.DAY_S)
        manage.start_all(run.ledger.layout, clock.TIMEOUT_S)
        assert run.pay()
    run.start_writer()
    run.pay_for_days(2)
    run.wait_for_archive()
    before = small_disks.used_bytes(run.store(1))
    run.pay_for_days(1)
    run.wait_for_archive()
    said = run.fill_disks("no step of deletion is due")
    assert "7.0 days ahead" in said
    daily_bytes = 1_024 * int(re.search(r"about (\d+) KiB a day. Enlarge the disk\.$", said)[1])
    grown_bytes = small_disks.used_bytes(run.store(1)) - before
    print(f"Estimated {daily_bytes:,} bytes a day, and measured {grown_bytes:,}")
    assert grown_bytes / 2 < daily_bytes < 4 * grown_bytes
    run.leave_margin(1 + 4 * daily_bytes / MARGIN_BYTES)
    run.require_payments(has_deleted=False)
    run.pay_for_days(1)


def keep_days_is_lowered(stack: ExitStack) -> None:
    run = Run(stack, 1, keep_days=100)
    run.run_as_usual()
    run.pay_for_days(2)
    run.wait_for_archive()
    run.fill_disks("or lower `keep_days`")
    run.set_archive("archive", keep_days=2)
    run.ledger.restart()
    run.require_payments()


def a_damaged_archive_is_repaired(stack: ExitStack) -> None:
    run = Run(stack, 1)
    run.run_as_usual()
    oldest = min(run.store(1).glob("epochs/*.epoch"))
    (run.folder / "epochs" / oldest.name).unlink()
    run.pay_for_days(4)
    line = _printed_command(run.fill_disks("Repair the archive"), "backup")
    values = {"ARCHIVE": run.folder, "KEY": "operator.audit", "NODE": run.store(1).parent}
    run.command(re.sub("|".join(values), lambda found: str(values[found[0]]), line))
    run.require_payments()


def a_lost_archive_is_replaced(stack: ExitStack) -> None:
    """Follows "Start a new archive" in disaster-recovery.md."""
    run = Run(stack, 1)
    run.run_as_usual()
    run.stop_writer()
    shutil.rmtree(run.folder)
    run.pay_for_days(4)
    run.fill_disks("If the archive is lost, follow")
    run.set_archive("new-archive")
    run.command(f"backup {run.folder} -k operator.audit --copy {run.store(1)} --accept-loss")
    run.start_writer()
    run.ledger.restart()
    run.require_payments()


CASES = [
    the_writers_key_expires,
    a_quorum_replaces_the_key_while_a_thief_floods,
    the_provider_who_ran_the_writer_vanishes,
    a_lost_voter_is_recovered,
    a_quorum_removes_a_learner,
    another_program_takes_the_margin,
    a_clock_was_ten_days_ahead,
    keep_days_is_lowered,
    a_damaged_archive_is_repaired,
    a_lost_archive_is_replaced,
]

if __name__ == "__main__":
    with interrupt_on_signals(), ExitStack() as exit_stack:
        next(each for each in CASES if each.__name__ == sys.argv[1])(exit_stack)
