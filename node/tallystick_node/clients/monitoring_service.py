"""The RPCs of ``tallystick.v1.Monitoring``.

Anyone may learn whether the node is ready. Alarms, disk space and the age of the last backup would
tell an attacker when to strike, so they require an OPERATE or AUDIT key. Keys are looked up in the
node's applied state, because both RPCs must work without a quorum.
"""

from dataclasses import dataclass
from typing import ClassVar

import grpc
from google.protobuf.descriptor import ServiceDescriptor

from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.health import Health
from tallystick_node.clients.read_service import ReadService, Work
from tallystick_proto.v1 import monitoring_pb2 as pb


@dataclass(frozen=True, kw_only=True)
class MonitoringService(ReadService):
    SERVICE: ClassVar[ServiceDescriptor] = pb.DESCRIPTOR.services_by_name["Monitoring"]

    health: Health

    def methods(self) -> dict[str, Work]:
        return {"GetHealth": self.get_health, "ReportBackup": self.report_backup}

    async def get_health(
        self, request: pb.GetHealthRequest, caller: Caller, context: RawContext
    ) -> pb.GetHealthResponse:
        del context
        if request.with_details:
            access.require_operator_or_auditor(caller.reader())
        return await self.health.report(with_details=request.with_details)

    async def report_backup(
        self, request: pb.ReportBackupRequest, caller: Caller, context: RawContext
    ) -> pb.ReportBackupResponse:
        del request
        access.require_auditor(caller.reader())
        try:
            await self.health.last_backup.record()
        except OSError as error:
            message = f"failed to save the time of the backup: {error.strerror}"
            await abort(context, grpc.StatusCode.UNAVAILABLE, message)
        return pb.ReportBackupResponse()
