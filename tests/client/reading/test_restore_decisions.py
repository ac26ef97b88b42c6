"""The SDK verifies restore decisions with the newest membership and the proofs that it has seen."""

import pytest
from tests.ledger.governance.changed_ledger import (
    FIRST_NODES,
    GENESIS,
    HISTORY,
    A,
    B,
    D,
    E,
    F,
    decided,
    ended,
    office,
    proved,
)
from tests.ledger.receipt_samples import TIME_NS

from tallystick.errors import ConnectionFailed, ProtocolError
from tallystick.reading.restore_decisions import DecisionVerifier
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import encode_all

GOOD = proved(decided(D, E))


class Members:
    """Knows only the genesis, until it asks the nodes."""

    def __init__(self, newest=HISTORY):
        self.history, self.newest, self.refreshes = History.from_genesis(GENESIS), newest, 0

    async def refresh(self):
        self.history = self.newest
        self.refreshes += 1
        return self.history


async def test_the_membership_is_fetched_once_for_a_proof():
    members = Members()
    verifier = DecisionVerifier(members)
    await verifier.verify(decided(A, B, size=5, time_ns=1).encode().encode())
    for _ in range(2):
        assert await verifier.verify(GOOD.encode().encode()) == (GOOD,)
    assert members.refreshes == 1


async def test_former_nodes_do_not_convince_a_client_with_an_old_membership():
    forged = proved(decided(D, E), office(D, E, nodes=FIRST_NODES), (1, 2))
    with pytest.raises(ProtocolError, match="not from the voters"):
        await DecisionVerifier(Members()).verify(forged.encode().encode())


async def test_missing_membership_changes_are_a_temporary_failure():
    verifier = DecisionVerifier(Members(History.from_genesis(GENESIS)))
    with pytest.raises(ConnectionFailed, match="membership 9"):
        await verifier.verify(GOOD.encode().encode())


async def test_former_nodes_do_not_decide_alone_for_a_client_with_an_old_membership():
    with pytest.raises(ProtocolError, match="2 missing"):
        await DecisionVerifier(Members()).verify(ended(20).encode().encode())


@pytest.mark.parametrize("time_ns", [1, TIME_NS, TIME_NS + 1])
async def test_a_node_cannot_withhold_a_proof_that_the_client_has_seen(time_ns):
    verifier, first = DecisionVerifier(Members()), decided(A, B, size=5, time_ns=1)
    second = proved(decided(D, E, after=first))
    for chain in ([first, second], [first], []):  # the last two are from stale replicas
        await verifier.verify(encode_all(chain).encode())
    forged = decided(A, B, time_ns=time_ns)
    stripped = decided(A, B, after=first)
    for chain in (
        [forged],
        [forged, decided(A, B, time_ns=1, after=forged)],
        [first, stripped, decided(A, B, time_ns=time_ns, after=stripped)],
    ):
        with pytest.raises(ProtocolError, match="an earlier one proves"):
            await verifier.verify(encode_all(chain).encode())
    await verifier.verify(proved(decided(E, F, time_ns=TIME_NS + 1)).encode().encode())
