"""Power cuts while nodes join and leave lose no payment, and each change completes."""

import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from tests.cluster.nodes import until
from tests.machines.ledger import USER
from tests.machines.machine import SLOW_S, boot, cut_power
from tests.machines.power_switch import NODE_VARIABLES
from tests.machines.site.cut_points import MEMBERSHIP_CHANGE
from tests.machines.trial import Trial

pytestmark = [pytest.mark.machines, pytest.mark.extended, pytest.mark.timeout(3_600)]


def fingerprint_in(output: str) -> str:
    return re.search(r"fingerprint +(\w{40})", output)[1]


def cut_during_command(trial: Trial, line: str, occurrence: int) -> None:
    """Cuts all machines at a membership change that a command causes. The command may fail."""
    with ThreadPoolExecutor() as threads:
        start = partial(threads.submit, trial.ledger.command, line)
        trial.cut_all_at(MEMBERSHIP_CHANGE, start, occurrence)


def add_node(trial: Trial, raft_id: int, occurrence: int) -> None:
    """Cuts at the admission, and then while the new node catches up or when it gets its vote."""
    ledger, name = trial.ledger, f"node-{raft_id}"
    boot(machine := ledger.new_machine())
    machine.upload("genesis.bin", (ledger.profile / "genesis.bin").read_bytes(), USER)
    options = f"--raft-id {raft_id} --genesis genesis.bin --host {machine.address}"
    output = machine.type(f"tallystick node request {name} {options}", user=USER)
    request = ledger.directory / f"request-{raft_id}.json"
    request.write_bytes(machine.download(f"{name}/request.json", USER))

    admit = f"node admit {request.name} {fingerprint_in(output)}"
    cut_during_command(trial, admit, occurrence)
    output = ledger.command(admit)  # the manual says that an approval can be repeated
    machine.upload(request.name, request.read_bytes(), USER)
    install = f"node install {request.name} {name} --fingerprint {fingerprint_in(output)}"
    machine.type(f"tallystick {install}", user=USER)

    watched = [machine] if occurrence == 1 else trial.machines
    ledger.machines[raft_id] = machine
    ledger.run_as_service(machine, raft_id)
    machine.type("systemctl stop tallystick-node")  # seconds before it could reach another node
    start = partial(machine.type, "systemctl start tallystick-node")
    trial.cut_all_at(MEMBERSHIP_CHANGE, start, watched=watched)
    ledger.await_voters(4)


def remove_leader(trial: Trial, occurrence: int) -> None:
    ledger = trial.ledger
    ledger.leaving = raft_id = ledger.leader()
    cut_during_command(trial, f"node remove {raft_id}", occurrence)
    ledger.await_voters(3)
    machine = ledger.machines.pop(raft_id)
    state = "systemctl show --value --property SubState tallystick-node"
    until(lambda: machine.type(state).strip() in {"dead", "failed"}, "the node to stop", SLOW_S, 1)
    cut_power(machine)


def test_cuts_during_membership_changes(ledger, switch):
    ledger.start(*NODE_VARIABLES)
    trial = Trial(ledger, switch)
    for occurrence, raft_id in (1, 4), (2, 5):
        add_node(trial, raft_id, occurrence)
        remove_leader(trial, occurrence)
    trial.check_health()
