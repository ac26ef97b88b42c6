"""Two single-node ledgers, and a relayer that the test operates manually."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.node.history_tools import client_of, node_at

from tallystick import AsyncClient, Signer, SigningKey
from tallystick.texts.text_files import write_text
from tallystick_admin.backup.audit.replay import NodeBlocks, write_log
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.proofs.cross_ledger import reference_of
from tallystick_ledger.records import Destination
from tallystick_node.app import Node

PRICE, AMOUNT = 1_100, 1_000


@dataclass
class Side:
    """One of the ledgers. The relayer also owns the account `spare`."""

    layout: ClusterLayout
    node: Node
    client: AsyncClient
    unit: bytes = b""
    signers: dict[str, Signer] = field(default_factory=dict)
    accounts: dict[str, bytes] = field(default_factory=dict)

    @property
    def genesis(self) -> Genesis:
        return Genesis.decode(self.layout.genesis)

    def export(self, path: Path) -> None:
        write_log(NodeBlocks(self.node.store, self.node.store.last_index), path)

    async def save_receipt(self, name: str, sequence: int, path: Path) -> None:
        self.node.proofs._newest_at_s -= 10  # otherwise it only signs once a second
        found = await self.client.proofs.receipt(
            self.accounts[name], sequence, signer=self.signers[name]
        )
        write_text(path, found.encode())


@asynccontextmanager
async def side(directory: Path, symbol: str) -> AsyncIterator[Side]:
    terms = GenesisParameters()
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns(), terms=terms)
    async with node_at(layout.node_directory(1)) as node, client_of(layout) as client:
        made = Side(layout, node, client)
        for number, name in enumerate(("payer", "payee", "agent", "rival", "stranger"), 1):
            key = SigningKey(bytes([number]) * 32)
            made.signers[name] = Signer(key, (await client.principals.register(key)).id)
        made.signers["spare"] = issuer = made.signers["agent"]
        made.unit = (await client.units.create(symbol, 2, issuer.principal)).id
        for name, signer in made.signers.items():
            made.accounts[name] = (await client.accounts.open(made.unit, signer=signer)).id
            await client.units.issue(made.unit, made.accounts[name], 10**12, signer=issuer)
        yield made


@dataclass
class Trip:
    """A cross-ledger payment that a test runs step by step."""

    here: Side
    there: Side
    agent: str
    hold: bytes
    destination: Destination
    paid_at: int = 0
    captured_at: int = 0

    async def pay(self, by="", to="payee", amount=AMOUNT, *, unique=True) -> "Trip":
        there, by = self.there, by or self.agent
        receipt = await there.client.payments.transfer(
            there.accounts[by],
            there.accounts[to],
            amount,
            reference=reference_of(self.hold),
            idempotency_key=reference_of(self.hold) if unique else None,
            signer=there.signers[by],
        )
        self.paid_at = receipt.sequence
        return self

    async def capture(self, delivered=0, price=PRICE) -> "Trip":
        receipt = await self.here.client.holds.capture(
            self.hold,
            price,
            final=True,
            destination=self.destination,
            delivered=delivered or self.paid_at,
            signer=self.here.signers[self.agent],
        )
        self.captured_at = receipt.sequence
        return self

    async def finish(self) -> "Trip":
        return await (await self.pay()).capture()

    async def release(self) -> None:
        await self.here.client.holds.release(
            self.hold, reason=4, signer=self.here.signers[self.agent]
        )


async def reserve(here, there, *, agent="agent", life_s=3_600, destination=None) -> Trip:
    wanted = destination or Destination.of(there.genesis.ledger_id, there.accounts["payee"], AMOUNT)
    hold = await here.client.holds.reserve(
        here.accounts["payer"],
        here.accounts[agent],
        PRICE,
        expires_in_s=life_s,
        destination=wanted,
        signer=here.signers["payer"],
    )
    return Trip(here, there, agent, hold.id, wanted)
