"""GetMembers: who the nodes of the ledger were and are, for whoever judges signatures or connects.

Whoever may connect may read it. The steps prove themselves; addresses are hints, and whoever
answers there has to show the certificate of that node.
"""

from dataclasses import dataclass

from tallystick_node.clients.authentication import Caller, RawContext
from tallystick_node.clients.read_service import ReadService, Work
from tallystick_node.fair_queue import host_of
from tallystick_node.reading.membership_proofs import MembershipProofs
from tallystick_proto.v1 import ledger_pb2 as pb


@dataclass(frozen=True, kw_only=True)
class MembershipService(ReadService):
    """The RPC of the members file.

    Attributes:
        steps: Has the proofs.
    """

    steps: MembershipProofs

    def methods(self) -> dict[str, Work]:
        """Returns the methods by RPC name."""
        return {"GetMembers": self.get_members}

    async def get_members(
        self, request: pb.GetMembersRequest, caller: Caller, context: RawContext
    ) -> pb.GetMembersResponse:
        """A page of the steps, and where the nodes are."""
        del caller
        host = host_of(context.peer())
        page = await self.steps.proofs.run(host, lambda: self.steps.page(request.behind))
        return pb.GetMembersResponse(
            steps=page,
            step_count=len(self.steps.store.proved_steps),
            addresses=self.steps.addresses,
            certificates=self.steps.certificates,
        )
