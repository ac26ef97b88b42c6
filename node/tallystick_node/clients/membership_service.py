"""The GetMembers RPC, which serves signed proofs of membership changes.

The RPC is unauthenticated. The proofs are self-verifying. Addresses are only hints: the server at
an address must still present that node's certificate.
"""

from dataclasses import dataclass

from tallystick_node.capacities import parse_host
from tallystick_node.clients.authentication import Caller, RawContext
from tallystick_node.clients.read_service import ReadService, Work
from tallystick_node.reading.membership_proofs import MembershipProofs
from tallystick_proto.v1 import ledger_pb2 as pb


@dataclass(frozen=True, kw_only=True)
class MembershipProofService(ReadService):
    steps: MembershipProofs

    def methods(self) -> dict[str, Work]:
        return {"GetMembers": self.get_members}

    async def get_members(
        self, request: pb.GetMembersRequest, caller: Caller, context: RawContext
    ) -> pb.GetMembersResponse:
        """Returns a page of membership proofs, with node addresses and certificates."""
        del caller
        host = parse_host(context.peer())
        page = await self.steps.proofs.run(host, lambda: self.steps.page(request.behind))
        return pb.GetMembersResponse(
            steps=page,
            step_count=len(self.steps.store.proved_changes),
            addresses=self.steps.addresses,
            certificates=self.steps.certificates,
        )
