"""A customer exposes a fork with an outsider's checkpoint, as docs/guides/proofs.md says."""

import re
import shutil

import pytest
from tests.cluster.parties import Party
from tests.manual import section

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

GUIDE = section("guides/proofs.md", "Publish checkpoints to expose a fork")
START = "tallystick cluster up --nodes 1 --timeout-s 200"
STOP = "tallystick cluster down"


def follow(party: Party) -> tuple[int, str]:
    """Types a party's commands, and returns the last exit code and all that they print."""
    code, output = 0, ""
    for line in re.findall(rf"(?m)^{party.home.name}\$ (.*)", GUIDE):
        assert code == 0, output
        code = party.start(line, "command.log").wait(180)
        output += (party.home / "command.log").read_text()
    return code, output


def test_a_published_checkpoint_exposes_a_second_log(tmp_path):
    with (
        Party(tmp_path / "operator", 0) as operator,
        Party(tmp_path / "outsider", 0) as outsider,
        Party(tmp_path / "customer", 0) as customer,
    ):
        ledger, copy = operator.home / "tallystick-cluster", operator.home / "copy"
        try:
            operator.run(f"sh -c '{START} && {STOP}'")
            shutil.copytree(ledger, copy)
            for party in (outsider, customer):
                shutil.copytree(ledger / "client", party.home / "client")

            operator.run(f"sh -c '{START} && tallystick principal new ann'")
            assert follow(outsider)[0] == 0
            code, output = follow(customer)
            assert (code, "still contains the old checkpoint" in output) == (0, True), output

            operator.run(STOP)
            shutil.rmtree(ledger)
            copy.rename(ledger)
            operator.run(START)
            size = int((customer.home / "published.note").read_text().splitlines()[1])
            for number in range(size):  # so that the second log is at least as long
                operator.run(f"tallystick principal new bob-{number}")
            code, output = follow(customer)
            assert (code, "contradict each other" in output) == (1, True), output
        finally:
            operator.run(STOP, may_fail=True)

        first, second = (
            (customer.home / name).read_text().splitlines()
            for name in re.findall(r"`(published\.note\.fork-\d)`", GUIDE)
        )
        assert first[:2] == second[:2]  # the ledger and the size
        assert first[2] != second[2]  # the root hash
        audit = "tallystick audit tallystick-cluster/node-1 --signed ../customer/published.note"
        assert operator.start(audit, "audit.log").wait(180) == 1
        operator.run(f"{audit}.fork-2")
