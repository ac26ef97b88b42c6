"""An in-process node, some parties on its ledger, and helpers for raw gRPC calls."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import urljoin

import grpc
from grpc import aio

from tallystick import AsyncClient, Signer, SigningKey
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.ids import AccountId, HoldId, LedgerId, PrincipalId, TimestampNs
from tallystick_ledger.records import Scope
from tallystick_ledger.signing.read_token import METADATA_KEY, sign
from tallystick_node.app import Node
from tallystick_node.config import NodeConfig
from tallystick_node.peers.identity import NodeIdentity
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

PATH: Final = f"/{wire.SERVICE}/"
SECOND_NS: Final = 1_000_000_000
FUNDS: Final = 1_000
PAID: Final = 5
NOBODY: Final = b"\xab" * 16


class Refused(Exception):  # noqa: N818 - what happened
    """A call failed with the gRPC status in `code` and `details`."""

    def __init__(self, error: aio.AioRpcError) -> None:
        self.code = error.code()
        self.details = error.details() or ""
        self.metadata = dict(iter(error.trailing_metadata()))
        super().__init__(f"{self.code}: {self.details}")


@dataclass
class Party:
    """A principal with an account and one key for each of its scopes."""

    owner: Signer
    account: AccountId
    keys: dict[Scope, SigningKey] = field(default_factory=dict)

    @property
    def principal(self) -> PrincipalId:
        return PrincipalId(self.owner.principal)


@dataclass
class PartiesNode:
    """The node, the objects on its ledger, and a channel to it."""

    node: Node
    layout: ClusterLayout
    client: AsyncClient  # signs as the operator
    channel: aio.Channel
    alice: Party
    bob: Party
    stranger: Party  # unrelated to alice and bob
    auditor: SigningKey  # a key of the operator's principal
    hold: HoldId  # from alice to bob
    payment: bytes  # alice's envelope, which paid bob
    payment_sequence: int

    @property
    def ledger_id(self) -> LedgerId:
        return self.client.ledger_id

    @property
    def operator(self) -> SigningKey:
        return self.layout.operator_key

    def token(
        self,
        key: SigningKey,
        method: str,
        request: bytes,
        *,
        seconds: float = 30,
        ledger_id: LedgerId | None = None,
    ) -> bytes:
        """Returns a read token for this call that expires in `seconds`."""
        expiry = TimestampNs(time.time_ns() + int(seconds * SECOND_NS))
        return sign(
            key, ledger_id or self.ledger_id, urljoin(PATH, method), request, expiry
        ).encode()

    async def call(self, method: str, request: bytes, *tokens: bytes) -> bytes:
        """Makes a raw call with these tokens and returns the response bytes.

        Raises:
            Refused: The call failed with a gRPC status.
        """
        ask: aio.UnaryUnaryMultiCallable[bytes, bytes] = self.channel.unary_unary(
            urljoin(PATH, method)
        )
        metadata = tuple((METADATA_KEY, token) for token in tokens)
        try:
            return await ask(request, timeout=20, metadata=metadata)
        except aio.AioRpcError as error:
            raise Refused(error) from error

    async def read(self, method: str, request: bytes, key: SigningKey) -> bytes:
        """Makes a call with a valid token signed by `key`."""
        return await self.call(method, request, self.token(key, method, request))

    async def rows(self, key: SigningKey, **asked: Any) -> pb.GetRowsResponse:
        """Returns the GetRows response for the request."""
        request = pb.GetRowsRequest(**asked).SerializeToString()
        return pb.GetRowsResponse.FromString(await self.read("GetRows", request, key))

    async def accounts(self, key: SigningKey, *ids: bytes) -> list[bytes]:
        """Returns the account rows visible to `key`. All-zero rows become empty."""
        request = pb.GetAccountsRequest(ids=b"".join(ids)).SerializeToString()
        answer = pb.GetAccountsResponse.FromString(await self.read("GetAccounts", request, key))
        return _rows(answer.rows, len(ids))

    async def holds(self, key: SigningKey, *ids: bytes) -> list[bytes]:
        """Returns the hold rows visible to `key`. All-zero rows become empty."""
        request = pb.GetHoldsRequest(ids=b"".join(ids)).SerializeToString()
        answer = pb.GetHoldsResponse.FromString(await self.read("GetHolds", request, key))
        return _rows(answer.rows, len(ids))

    async def channels(self, key: SigningKey, *ids: bytes) -> list[bytes]:
        """Returns the channel rows visible to `key`. All-zero rows become empty."""
        request = pb.GetChannelsRequest(ids=b"".join(ids)).SerializeToString()
        answer = pb.GetChannelsResponse.FromString(await self.read("GetChannels", request, key))
        return _rows(answer.rows, len(ids))

    async def envelope_by_id(
        self, key: SigningKey, principal: bytes, envelope_id: bytes
    ) -> pb.GetEnvelopeResponse:
        by = pb.EnvelopeKey(envelope_id=envelope_id, principal=principal)
        return await self._envelope(key, pb.GetEnvelopeRequest(key=by))

    async def envelope_at(self, key: SigningKey, sequence: int) -> pb.GetEnvelopeResponse:
        return await self._envelope(key, pb.GetEnvelopeRequest(sequence=sequence))

    async def _envelope(
        self, key: SigningKey, request: pb.GetEnvelopeRequest
    ) -> pb.GetEnvelopeResponse:
        answer = await self.read("GetEnvelope", request.SerializeToString(), key)
        return pb.GetEnvelopeResponse.FromString(answer)


def _rows(rows: bytes, count: int) -> list[bytes]:
    size, rest = divmod(len(rows), count)
    assert rest == 0
    parts = [rows[start : start + size] for start in range(0, len(rows), size)]
    return [part if any(part) else b"" for part in parts]


@asynccontextmanager
async def running_node(directory: Path) -> AsyncIterator[tuple[Node, ClusterLayout]]:
    """Runs a single-node cluster in this process."""
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    home = layout.node_directory(1)
    node = Node(NodeConfig.load(home), NodeIdentity.load(home, 1))
    await node.start()
    try:
        yield node, layout
    finally:
        await node.stop()


@asynccontextmanager
async def world_in(directory: Path) -> AsyncIterator[PartiesNode]:
    """Runs a node on which alice has paid bob and has a hold for him, plus a third party."""
    async with running_node(directory) as (node, layout):
        client = AsyncClient(
            layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key
        )
        credentials = grpc.ssl_channel_credentials(layout.ca_pem)
        channel = aio.secure_channel(layout.endpoints[0], credentials)
        async with client, channel:
            yield await _populated(node, layout, client, channel)


async def _populated(
    node: Node, layout: ClusterLayout, client: AsyncClient, channel: aio.Channel
) -> PartiesNode:
    seeds = iter(range(1, 200))

    def new_key() -> SigningKey:
        return SigningKey(bytes([next(seeds)]) * 32)

    owners = []
    for _ in range(3):
        key = new_key()
        owners.append(Signer(key, (await client.principals.register(key)).id))
    unit = (await client.units.create("TOKEN", 0, owners[0].principal)).id
    parties = []
    for owner in owners:
        party = Party(owner, (await client.accounts.open(unit, signer=owner)).id)
        party.keys[Scope.OWNER] = owner.key
        for scope in (Scope.SPEND, Scope.METER, Scope.READ, Scope.CHANNEL):
            party.keys[scope] = new_key()
            await client.keys.add(party.keys[scope], scope, signer=owner)
        parties.append(party)
    alice, bob, stranger = parties
    auditor = new_key()
    await client.keys.add(auditor, Scope.AUDIT)
    await client.units.issue(unit, alice.account, FUNDS, signer=alice.owner)
    receipt = await client.payments.transfer(alice.account, bob.account, PAID, signer=alice.owner)
    hold = await client.holds.reserve(alice.account, bob.account, 7, signer=alice.owner)
    found = await client.get_envelope(receipt.sequence, signer=alice.owner)
    return PartiesNode(
        node,
        layout,
        client,
        channel,
        alice,
        bob,
        stranger,
        auditor,
        hold.id,
        found.envelope,
        receipt.sequence,
    )
