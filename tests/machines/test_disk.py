"""The emulated disk alone keeps what was synced, and a power cut loses what was not."""

import pytest
from tests.machines.machine import Machine, boot, cut_power

pytestmark = [pytest.mark.machines, pytest.mark.extended, pytest.mark.timeout(900)]


def test_a_power_cut_loses_only_what_was_not_synced(network, server_image, tmp_path):
    with Machine(network, server_image, tmp_path) as machine:
        boot(machine)
        machine.type("touch synced unsynced", "sync")
        written = []
        for flush in "sync", "sync --data", "sync":
            numbers = [str(len(written) + each) for each in range(5)]
            appends = (f"echo {each} >>synced; {flush} synced" for each in numbers)
            machine.type(*appends, "echo lost >>unsynced")
            written += numbers
            cut_power(machine)
            boot(machine)
            assert machine.type("cat synced unsynced").split() == written
