"""Reports how full the state, the memory, the disk and the principals' quotas are.

Everything is read on demand, from any thread. Metrics need no key, so they name no principal.
"""

import math
from typing import Final

from tallystick_core import Kernel

from tallystick_ledger.state_rows import ROW_TYPES, Table
from tallystick_node.clients import access
from tallystick_node.metrics import NodeMetrics
from tallystick_node.portability import resident_bytes
from tallystick_node.process_setup import memory_limit_bytes
from tallystick_node.storage.disk_monitor import DiskMonitor
from tallystick_node.writing.daily_write_quota import DailyWriteQuota
from tallystick_proto.v1 import monitoring_pb2 as pb

# The kernel's quotas in its order, and then the node's own.
_QUOTAS: Final = ("recent_envelopes", "idempotency_keys", "open_holds", "daily_log_bytes")
_ROW_PREFIX_BYTES: Final = 8


class Capacity:
    """Measures a node's capacity for the monitoring RPCs and for metrics."""

    def __init__(
        self, kernel: Kernel, daily: DailyWriteQuota, disk: DiskMonitor, metrics: NodeMetrics
    ) -> None:
        self._kernel, self._daily, self._disk = kernel, daily, disk
        metrics.register_gauge("state_bytes", self._state_bytes)
        metrics.register_gauge("memory_bytes", resident_bytes)
        metrics.register_gauge("memory_limit_bytes", memory_limit_bytes)
        metrics.state_rows.read = self._table_rows
        metrics.quota_ratios.read = self._quota_ratios

    def quotas(self, principal: bytes, next_sequence: int) -> pb.GetQuotasResponse:
        counts, incoming_holds = self._kernel.quota_usage(principal)
        usage = [(used, principal) for used in (*counts, self._daily.used_bytes(principal))]
        return pb.GetQuotasResponse(
            **self._with_limits(usage), incoming_holds=incoming_holds, next_sequence=next_sequence
        )

    def report(self, reader: access.Reader) -> pb.Capacity:
        """Returns the capacity as `reader` may see it. Scans all principals."""
        fullest, forecast = self._fullest_quotas(), self._disk.trend.forecast
        for quota in fullest.values():
            if not (quota.used and access.may_read_limits(reader, quota.principal)):
                quota.ClearField("principal")
        return pb.Capacity(
            table_rows=self._table_rows(),
            state_bytes=self._state_bytes(),
            memory_bytes=resident_bytes(),
            memory_limit_bytes=memory_limit_bytes(),
            disk_left_s=int(forecast.left_s) if math.isfinite(forecast.left_s) else None,
            disk_filling=forecast.is_urgent,
            fullest_quotas=fullest,
        )

    def _with_limits(self, usage: list[tuple[int, bytes]]) -> dict[str, pb.Quota]:
        limits = (*self._kernel.quota_limits(), self._daily.daily_bytes)
        return {
            name: pb.Quota(used=used, limit=limit, principal=principal)
            for name, (used, principal), limit in zip(_QUOTAS, usage, limits, strict=True)
        }

    def _fullest_quotas(self) -> dict[str, pb.Quota]:
        return self._with_limits([*self._kernel.highest_quota_usage(), self._daily.highest_usage()])

    def _quota_ratios(self) -> dict[str, float]:
        quotas = self._fullest_quotas().items()
        return {name: quota.used / max(1, quota.limit) for name, quota in quotas}

    def _table_rows(self) -> dict[str, int]:
        return {Table(table).name.lower(): count for table, count in self._kernel.table_sizes()}

    def _state_bytes(self) -> int:
        return sum(
            count * (_ROW_PREFIX_BYTES + ROW_TYPES[Table(table)].LAYOUT.size)
            for table, count in self._kernel.table_sizes()
        )
