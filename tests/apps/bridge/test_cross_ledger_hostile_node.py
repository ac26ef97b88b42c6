"""One of three nodes falsifies the payer's history, yet no cross-ledger payment looks failed."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest
from tests.client.cross_ledger.introduction_samples import KEY, URL, made
from tests.client.whole_command import tallystick
from tests.cluster.nodes import Nodes

from tallystick import (
    Client,
    PaymentReturned,
    PaymentUnderWay,
    ReferenceConflict,
    RouteOffer,
)
from tallystick.cross_ledger.introductions import make_introduction
from tallystick.cross_ledger.payments import BegunPayment, Route
from tallystick.transport.nodes import LIST_RECORDS, Node
from tallystick_cluster.layout import create_cluster
from tallystick_proto.v1.ledger_pb2 import ListRecordsResponse

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]
Lie = Callable[[ListRecordsResponse], None]


@dataclass
class Payer:
    """A payer whose payment 1 was returned and whose payment 2 is open. No relayer responds."""

    client: Client
    offer: RouteOffer
    returned: BegunPayment | None = None
    open: BegunPayment | None = None

    def begin(self, reference: int, amount: int = 5) -> BegunPayment:
        route = Route("swift", "shop@north", amount, 3_600, self.offer)
        once = {"idempotency_key": reference, "route": route}
        return self.client.bridges.begin("shop@north", amount, from_account="alice.usd", **once)


@pytest.fixture(scope="module")
def payer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Payer]:
    home = tmp_path_factory.mktemp("lied") / "south"
    nodes = Nodes(create_cluster(home, node_count=3, now_ns=time.time_ns()))
    try:
        nodes.start()
        nodes.ready()
        tallystick("principal", "new", "alice", "swift", "-p", home)
        tallystick("unit", "new", "USD", "--issuer", "alice", "-p", home)
        tallystick("account", "open", "alice", "swift", "--unit", "USD", "-p", home)
        tallystick("issue", "alice.usd", 100, "USD", "-p", home)
        with (
            Client.from_profile(home, key="alice") as alice,
            Client.from_profile(home, key="swift") as swift,
        ):
            row, shop = swift.accounts.get("swift.usd"), made()
            agent = KEY, alice.genesis, row.account, row.unit, "USD", 9
            alice.bridges.introduce(make_introduction(*agent, name="a", url=URL), "swift")
            alice.bridges.introduce(shop)
            ends = alice.ledger_id, row.account, row.unit, shop.ledger_id, shop.unit
            offer = RouteOffer(*ends, 1, 1, 0, 0, 1, 9, 0, 0, 2**63, "CNY", 2)
            found = Payer(alice, offer)
            found.returned, found.open = found.begin(1), found.begin(2)
            swift.holds.release(found.returned.hold)
            yield found
    finally:
        nodes.put_away()


@pytest.fixture
def lie(monkeypatch: pytest.MonkeyPatch) -> Callable[[Lie], None]:
    """Makes the first node to serve a history falsify all its history responses."""

    def begin(change: Lie) -> None:
        ask, asked = Node.call, []

        async def lying(node, method, *more):
            answer = await ask(node, method, *more)
            if method is LIST_RECORDS:
                asked.append(node.address)
                if node.address == asked[0]:
                    change(answer)
            return answer

        monkeypatch.setattr(Node, "call", lying)

    return begin


def test_one_node_cannot_falsely_report_a_payment_as_returned(payer: Payer, lie) -> None:
    def swap(answer: ListRecordsResponse) -> None:
        answer.effects = answer.effects.replace(payer.returned.hold, payer.open.hold)

    lie(swap)
    for deadline_s in (0, 0.5):
        with pytest.raises(PaymentUnderWay):
            payer.client.bridges.outcome(payer.open, deadline_s=deadline_s)
    with pytest.raises(PaymentReturned):
        payer.client.bridges.outcome(payer.returned, deadline_s=0)


@pytest.mark.parametrize("how", ["hides", "swaps"])
def test_one_node_cannot_hide_the_first_payment(payer: Payer, lie, how: str) -> None:
    def change(answer: ListRecordsResponse) -> None:
        answer.records = answer.records.replace(payer.open.hold, payer.returned.hold)
        if how == "hides":
            answer.records = answer.effects = b""

    lie(change)
    assert payer.begin(2).hold == payer.open.hold
    assert payer.client.bridges.find("alice.usd", 2).hold == payer.open.hold


def test_reference_conflict_error_identifies_the_earlier_payment(payer: Payer) -> None:
    with pytest.raises(
        ReferenceConflict, match=f"different payee or amount.*{payer.open.hold.hex()}"
    ):
        payer.begin(2, amount=6)
