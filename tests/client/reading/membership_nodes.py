"""Fake nodes that serve a given history of membership changes."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import grpc
from grpc import aio
from tests.ledger.governance.membership_history import CERTIFICATE

from tallystick.environment import Environment
from tallystick.reading.membership import MembershipTracker
from tallystick.transport.node_pool import NodePool
from tallystick_admin import pki
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

AUTHORITY = pki.make_ca(now_ns=time.time_ns())
DEAD = "127.0.0.1:1"


@dataclass
class Teller:
    """A node that serves membership changes and addresses, true or false."""

    raft_id: int
    steps: tuple[SignedReceipt, ...] = ()
    addresses: dict[int, str] = field(default_factory=dict)
    certificates: tuple[bytes, ...] = (CERTIFICATE,)
    asked: int = 0
    signed_by: pki.CertificateAuthority = AUTHORITY
    place: str = DEAD

    async def answer(self, request: pb.GetMembersRequest, _: object) -> pb.GetMembersResponse:
        self.asked += 1
        return pb.GetMembersResponse(
            steps=[each.encode() for each in self.steps[request.behind :][:3]],
            step_count=len(self.steps),
            addresses=self.addresses,
            certificates=self.certificates,
        )

    async def start(self) -> aio.Server:
        server = aio.server()
        handler = grpc.unary_unary_rpc_method_handler(
            self.answer,
            pb.GetMembersRequest.FromString,
            pb.GetMembersResponse.SerializeToString,
        )
        handlers = {"GetMembers": handler}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(wire.SERVICE, handlers),)
        )
        own = pki.issue_node_certificate(self.signed_by, self.raft_id, now_ns=time.time_ns())
        credentials = grpc.ssl_server_credentials([(own.key_pem, own.certificate_pem)])
        self.place = f"127.0.0.1:{server.add_secure_port('127.0.0.1:0', credentials)}"
        await server.start()
        return server


@asynccontextmanager
async def telling(*tellers: Teller) -> AsyncIterator[None]:
    """Runs the nodes. A node without configured addresses reports the true ones."""
    servers = [await teller.start() for teller in tellers]
    for teller in tellers:
        teller.addresses = teller.addresses or {
            each.raft_id: f"peer:1 {each.place}" for each in tellers
        }
    try:
        yield
    finally:
        for server in servers:
            await server.stop(None)


def client_of(
    genesis: Genesis, *places: str, home: Path | None = None, chance: float = 0.0
) -> tuple[NodePool, MembershipTracker]:
    pool = NodePool(places, AUTHORITY.certificate_pem)
    path = None if home is None else home / file_name(genesis.ledger_id)
    return pool, MembershipTracker(genesis, pool, Environment(jitter=lambda: chance), path)
