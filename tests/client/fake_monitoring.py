"""The Monitoring service of a healthy node, whose quotas are all unused."""

from typing import TYPE_CHECKING

import grpc

from tallystick_node.clients import access
from tallystick_node.clients.authentication import Authenticator, Caller
from tallystick_proto.v1 import monitoring_pb2 as pb

if TYPE_CHECKING:
    from tests.client.fake_ledger import FakeLedger

_SERVICE = "tallystick.v1.Monitoring"
_YEAR_S = 365 * 86_400
_DETAILS = pb.HealthDetails(
    disk_free_bytes=2**40, certificate_left_s=_YEAR_S, ca_left_s=_YEAR_S, backup_age_s=60
)


def monitoring_service(
    ledger: "FakeLedger", authenticator: Authenticator
) -> grpc.GenericRpcHandler:
    async def get_health(request, caller: Caller, _) -> pb.GetHealthResponse:
        if request.with_details:
            access.require_health_reader(caller.reader())
        voters = [node.raft_id for node in ledger.genesis.nodes]
        return pb.GetHealthResponse(
            voters=voters, details=_DETAILS if request.with_details else None
        )

    async def get_quotas(request, caller: Caller, _) -> pb.GetQuotasResponse:
        access.require_quota_reader(caller.reader(), request.principal)
        return pb.GetQuotasResponse(
            recent_envelopes=pb.Quota(limit=ledger.genesis.caps.live_ids),
            idempotency_keys=pb.Quota(limit=ledger.state.reference_retention().cap),
            open_holds=pb.Quota(limit=ledger.genesis.caps.open_holds),
            daily_log_bytes=pb.Quota(limit=2**40),
            next_sequence=ledger.state.next_sequence_number,
        )

    return grpc.method_handlers_generic_handler(
        _SERVICE,
        {
            name: authenticator.unary(f"/{_SERVICE}/{name}", getattr(pb, f"{name}Request"), work)
            for name, work in (("GetHealth", get_health), ("GetQuotas", get_quotas))
        },
    )
