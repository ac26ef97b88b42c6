"""Three distant founders follow "Run a ledger with other providers", and Locust pays through their
ledger while the preferred leader is killed and restarted.
"""

import re
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from tests.cluster.nodes import until
from tests.cluster.parties import PAYMENT, SET_UP, Parties, kill
from tests.manual import DOCS

from tallystick import Client, ConnectionFailed
from tallystick_loadtests.distance.network import Network

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

(PREFERENCE,) = re.findall("preferred_leader = .*", (DOCS / "operations/deploy.md").read_text())
ROUND_TRIPS_MS = {(1, 2): 30, (1, 3): 150, (2, 3): 180}


@pytest.fixture
def founders(tmp_path: Path) -> Iterator[Parties]:
    """Founders whose nodes have just started."""
    with (
        Network(rtt_ms=ROUND_TRIPS_MS) as network,
        Parties(tmp_path, network, f"{PREFERENCE}\n") as parties,
    ):
        said = parties.follow(SET_UP)
        installed = [output for line, output in said.items() if "node install" in line]
        assert ["3; 2 must sign" in each for each in installed] == [True] * 3
        yield parties


def test_no_payment_is_lost_and_leadership_returns(founders: Parties, record_property):
    first, second = founders["a"], founders["b"]
    client = second.enter_context(Client.from_profile(second.home / second.profile))

    def leader() -> int | None:
        with suppress(ConnectionFailed):
            return client.status(second.address).leader_raft_id
        return None

    def wait_for_records(count: int) -> None:
        goal = client.status(second.address).next_sequence + count
        until(lambda: client.status(second.address).next_sequence > goal, "payments")

    until(lambda: leader() == 1, "the preferred leader")
    said = founders.follow(PAYMENT)
    assert "3 of 3 nodes respond" in said["tallystick status"]
    # The unit is found on the ledger, without an address book.
    issuer = re.search("issuer is ([0-9a-f]{32})", said["tallystick account open lab-c --unit USD"])
    assert issuer[1] in said["tallystick principal accept bank.invitation.json"]
    assert "12.50 USD" in said["tallystick account show lab-c.usd"]

    locust = first.start_locust("ledger", "-u 16 -r 16 --singles 2000")
    log = first.home / "locust.log"
    until(lambda: "All users spawned" in log.read_text(), "Locust's users")
    wait_for_records(300)
    kill(first.process)
    until(lambda: leader() in {2, 3}, "another leader")
    wait_for_records(300)
    restarted_at = time.monotonic()
    first.start_node()
    until(lambda: leader() == 1, "the return of leadership")
    record_property("leadership_returned_s", time.monotonic() - restarted_at)
    wait_for_records(300)
    (first.home / "stop").touch()
    assert locust.wait(120) == 0, log.read_text()
    assert "all 160 balances match" in log.read_text()
