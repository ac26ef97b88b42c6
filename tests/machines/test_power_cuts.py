"""Power cuts under load lose no acknowledged payment, repeat none, and need no operator."""

import pytest
from tests.machines.ledger import on_each
from tests.machines.machine import boot, cut_power
from tests.machines.payers import Payers
from tests.machines.power_switch import NODE_VARIABLES
from tests.machines.site.cut_points import SEALING, SNAPSHOT
from tests.machines.trial import Trial

pytestmark = [pytest.mark.machines, pytest.mark.extended, pytest.mark.timeout(3_600)]


def test_cuts_of_the_leader_and_of_all_machines(ledger, switch):
    ledger.start()
    trial = Trial(ledger, switch)
    for _ in range(3):
        for _ in range(3):
            trial.cut_leader()
        trial.cut_all_and_boot_the_leader_last()
    trial.check_health()


def test_cuts_during_sealing_and_snapshots(ledger, switch):
    ledger.start(*NODE_VARIABLES)
    trial = Trial(ledger, switch)
    for step in SEALING + SNAPSHOT:
        trial.cut_all_at(step)
    trial.check_health()


def test_nodes_that_do_not_sync_lose_payments(ledger):
    """The control: without it, the other tests could pass because a cut loses nothing."""
    ledger.start("LD_PRELOAD=libeatmydata.so")
    machines, payers = ledger.machines.values(), Payers(ledger)
    # The files that a node needs to start must survive, and the kernel must write no others.
    on_each(machines, lambda x: x.type("sync", "echo 0 >/proc/sys/vm/dirty_writeback_centisecs"))
    with payers.paying():
        payers.await_more(200)
    cut_power(*machines)
    boot(*machines)
    ledger.await_nodes()
    lost = payers.acknowledged.items() - set(payers.postings())
    print(f"Without syncs, {len(lost)} of {len(payers.acknowledged)} payments were lost.")
    with pytest.raises(AssertionError, match="payments were lost"):
        payers.check()
