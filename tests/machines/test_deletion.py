"""Power cuts while nodes delete old log lose no payment. The backup's unit writes the archive."""

import os
import time

import pytest
from tests.ageing.site.kill_points import DELETING
from tests.cluster.nodes import until
from tests.earlier_clock import earlier_clock
from tests.machines.ledger import Ledger, on_each
from tests.machines.machine import SLOW_S, Machine
from tests.machines.power_switch import NODE_VARIABLES
from tests.machines.trial import Trial
from tests.operations.network import ROUTER_ADDRESS
from tests.operations.s3_server import BUCKET, s3_server

pytestmark = [pytest.mark.machines, pytest.mark.extended, pytest.mark.timeout(3_600)]

HOUR_NS = 3_600 * 10**9


def start_backup_service(ledger: Ledger, machine: Machine, variables: list[str]) -> None:
    ledger.command("key add auditor --scope audit")
    home = "/var/lib/tallystick-backup"
    ledger.copy_profile(machine, home, "client", "keys/auditor.key")
    machine.upload("backup.env", "\n".join(variables).encode())
    machine.type(
        "useradd --system tallystick-backup",
        f"mv {home}/client/* {home}/keys/auditor.key {home}",
        "install -D -m 600 backup.env /etc/tallystick/backup.env",
        "cp deploy/systemd/tallystick-backup.service /etc/systemd/system/",
        "systemctl enable --now tallystick-backup",
        "sync",
    )


def pass_a_day(trial: Trial, behind_ns: memoryview) -> None:
    """Moves all clocks on by less than a day, which nodes accept at once."""
    behind_ns[0] -= 23 * HOUR_NS
    assert behind_ns[0] > 0
    on_each(trial.machines, lambda machine: machine.type("systemctl restart systemd-timesyncd"))

    def have_the_time() -> bool:
        return all(int(x.type("date +%s%N")) > time.time_ns() - HOUR_NS for x in trial.machines)

    until(have_the_time, "the clocks", SLOW_S)


def pay_for_a_minute_or_until_the_cut(trial: Trial) -> None:
    """A node that waits at the step can keep payments in flight until the cut is allowed."""
    payers, switch = trial.payers, trial.switch
    with payers.paying(pause_s=0.5):  # the emulated writer must keep up
        payers.await_more(6, or_in_flight_s=10)
        switch.allow_cut(60)
        payers.stop()
        until(lambda: switch.allow_cut(0.1) or payers.have_stopped, "the last payments", SLOW_S)
        if switch.has_cut:
            trial.restore_power(*trial.machines)


def cut_during_deletion(trial: Trial, step: str, behind_ns: memoryview) -> None:
    with trial.switch.postponed():  # a step can be due while the test still sets the clocks
        trial.switch.cut_at(step, trial.machines)
        while not trial.switch.has_cut:
            pass_a_day(trial, behind_ns)
            pay_for_a_minute_or_until_the_cut(trial)
    trial.check(f"all, {step}")


def await_deletion_on_each_node(ledger: Ledger) -> None:
    """Only the first node to reach a step causes its cut, so the others can be steps behind."""

    def have_deleted() -> bool:
        return all(each and each.first_local_ns for each in map(ledger.status, ledger.machines))

    until(have_deleted, "each node to delete old log", SLOW_S, 1)


def test_cuts_during_the_deletion_of_old_log(ledger, switch, tmp_path_factory):
    bucket = s3_server(tmp_path_factory.mktemp("bucket"), ROUTER_ADDRESS, is_public=True)
    with bucket, earlier_clock(30 * 86_400) as behind_ns:
        url = f"s3://{BUCKET}/ledger"
        access = [f"{name}={os.environ[name]}" for name in os.environ if name.startswith("AWS_")]
        archive = {"URL": url, "KEEP_DAYS": 2, "POLL_S": 2}
        settings = [f"TALLYSTICK_ARCHIVE__{name}={value}" for name, value in archive.items()]
        ledger.start(*NODE_VARIABLES, *access, *settings)
        trial = Trial(ledger, switch)
        variables = [f"ARCHIVE_URL={url}", *access, *NODE_VARIABLES]
        start_backup_service(ledger, ledger.machines[1], variables)
        for _ in range(4):
            with trial.payers.paying():
                trial.await_some_payments()
            pass_a_day(trial, behind_ns)
        for step in DELETING[1:]:
            cut_during_deletion(trial, step, behind_ns)
        await_deletion_on_each_node(ledger)
        ledger.command("status --check --digest")
