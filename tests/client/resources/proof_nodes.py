"""Fake nodes that serve given receipts and checkpoints."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any, Final

import grpc
from grpc import aio
from tests.ledger.receipt_samples import GENESIS, PAYER, note, receipt
from tests.stalls import LoopClock

from tallystick import AsyncClient, Signer
from tallystick_ledger.ids import PrincipalId
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

RECEIPT: Final = receipt()
TREE: Final = Checkpoint.parse(RECEIPT.checkpoint.text)
OWN: Final = (TREE.size, TREE.root)


class Teller:
    """A node with a fixed response to each request."""

    def __init__(self, checkpoint: Note | bytes | None, proof: bytes = b"") -> None:
        self.checkpoint = checkpoint
        self.proof = proof
        self.address = ""
        self._server = aio.server()

    async def get_checkpoint(
        self, request: pb.GetCheckpointRequest, context: "aio.ServicerContext[bytes, bytes]"
    ) -> pb.GetCheckpointResponse:
        assert request.size in (0, 2, TREE.size)
        if self.checkpoint is None:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "not so far yet")
        said = self.checkpoint
        encoded = said.encode().encode() if isinstance(said, Note) else said
        return pb.GetCheckpointResponse(note=encoded)

    async def get_receipt(
        self, request: pb.GetReceiptRequest, context: "aio.ServicerContext[bytes, bytes]"
    ) -> pb.GetReceiptResponse:
        del request, context
        return pb.GetReceiptResponse(receipt=self.proof)

    async def start(self) -> None:
        handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            "GetCheckpoint": grpc.unary_unary_rpc_method_handler(
                self.get_checkpoint,
                pb.GetCheckpointRequest.FromString,
                pb.GetCheckpointResponse.SerializeToString,
            ),
            "GetReceipt": grpc.unary_unary_rpc_method_handler(
                self.get_receipt,
                pb.GetReceiptRequest.FromString,
                pb.GetReceiptResponse.SerializeToString,
            ),
        }
        service = grpc.method_handlers_generic_handler(wire.SERVICE, handlers)
        self._server.add_generic_rpc_handlers((service,))
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        await self._server.start()

    async def stop(self) -> None:
        await self._server.stop(None)


@asynccontextmanager
async def asked(*tellers: Teller) -> AsyncIterator[AsyncClient]:
    for teller in tellers:
        await teller.start()
    endpoints = [teller.address for teller in tellers]
    signer = Signer(PAYER, PrincipalId(b"\x01" * 16))
    clock = LoopClock()
    clock.start()
    try:
        async with AsyncClient(endpoints, GENESIS, tls=None, signer=signer) as client:
            yield client
    finally:
        clock.stop()
        for teller in tellers:
            await teller.stop()


def alone(raft_id: int, tree: tuple[int, bytes] = OWN) -> Note:
    return note(tree, (raft_id,))


def proof(raft_id: int) -> bytes:
    return replace(RECEIPT, checkpoint=alone(raft_id)).encode().encode()
