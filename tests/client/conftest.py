"""A fake cluster with some parties in it, and clients for them."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

import pytest
import pytest_asyncio
from tests.client.fake_node import OPERATOR, FakeCluster
from tests.client.memory_network import MemoryNetwork

from tallystick import AsyncClient, Signer, Stored, Transfer
from tallystick.environment import Environment
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.signing.keys import SigningKey


@dataclass
class Market:
    """A cluster, a unit, a payer with money and a payee."""

    cluster: FakeCluster
    client: AsyncClient  # signs as the payer
    unit: UnitId
    payer: Signer
    payee: Signer
    payer_account: AccountId
    payee_account: AccountId
    surroundings: Environment

    @property
    def accounts(self) -> tuple[AccountId, AccountId]:
        return self.payer_account, self.payee_account

    @property
    def earned(self) -> int:
        return self.cluster.ledger.state.accounts[self.payee_account].credits_posted

    def payment(self, amount: int = 1, valid_for_s: float = 60) -> Stored:
        """Signs a transfer without sending it."""
        draft = self.client.draft(valid_for_s=valid_for_s)
        draft.add(Transfer(*self.accounts, amount))
        return draft.seal()

    def new_client(
        self,
        signer: Signer | None = None,
        attempt_timeout_s: float = 5.0,
        endpoints: Sequence[str] = (),
    ) -> AsyncClient:
        return AsyncClient(
            endpoints or self.cluster.endpoints,
            self.cluster.genesis,
            tls=None,
            signer=signer or self.payer,
            attempt_timeout_s=attempt_timeout_s,
            surroundings=self.surroundings,
        )


def surroundings(cluster: FakeCluster) -> Environment:
    """Makes runs deterministic: the cluster's clock, sequential random bytes, and no jitter."""
    counter = iter(range(1, 1 << 62))

    def random_bytes(count: int) -> bytes:
        parts = (next(counter).to_bytes(16, "little") for _ in range(-(-count // 16)))
        return b"".join(parts)[:count]

    return Environment(cluster.clock, random_bytes, lambda: 0.0)


async def populate(cluster: FakeCluster) -> Market:
    around = surroundings(cluster)
    operator = AsyncClient(
        cluster.endpoints, cluster.genesis, tls=None, signer=OPERATOR, surroundings=around
    )
    async with operator:
        payer_key, payee_key = SigningKey(b"\x31" * 32), SigningKey(b"\x32" * 32)
        payer = Signer(payer_key, (await operator.principals.register(payer_key)).id, "payer")
        payee = Signer(payee_key, (await operator.principals.register(payee_key)).id, "payee")
        unit = (await operator.units.create("TOKEN", 3, payer.principal)).id
    client = AsyncClient(
        cluster.endpoints, cluster.genesis, tls=None, signer=payer, surroundings=around
    )
    payer_account = (await client.accounts.open(unit)).id
    payee_account = (await client.accounts.open(unit, signer=payee)).id
    await client.units.issue(unit, payer_account, 1_000_000)
    for node in cluster.nodes:
        node.messages.clear()
    return Market(cluster, client, unit, payer, payee, payer_account, payee_account, around)


@pytest_asyncio.fixture
async def network() -> AsyncIterator[MemoryNetwork]:
    """Request it before `market`, or mark the test `in_memory`."""
    with pytest.MonkeyPatch.context() as patch:
        yield MemoryNetwork(patch)


@pytest_asyncio.fixture
async def market() -> AsyncIterator[Market]:
    async with FakeCluster() as cluster:
        made = await populate(cluster)
        async with made.client:
            yield made


@pytest.fixture(autouse=True)
def _nodes_are_tried_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps a slow handshake on a busy machine from sending a call to another node."""
    monkeypatch.setattr("tallystick.limits.CONNECT_HEAD_START_S", 1.0)
