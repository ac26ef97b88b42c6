"""One worker's call slots, memory and processor time, which all its endpoints share."""

from typing import Final

from tallystick_gateway.isolation.fairness import CallSlots, CpuBudget, LoopMonitor, ResponseBudget
from tallystick_gateway.isolation.memory import Allocation, MemoryBudget
from tallystick_gateway.settings import Settings

_MEMORY_PER_BODY_BYTE: Final = 16  # so that one API key's share fits the largest parsed request


class WorkerBudgets:
    def __init__(self, settings: Settings) -> None:
        self.slots = CallSlots(settings.max_calls, settings.max_calls_each)
        self.cpu = CpuBudget()
        self.memory = MemoryBudget(
            max(settings.max_buffered_bytes, _MEMORY_PER_BODY_BYTE * settings.max_body_bytes)
        )
        self.monitor = LoopMonitor()

    @property
    def is_overloaded(self) -> bool:
        """Whether new calls from all callers are rejected."""
        return self.slots.is_full or self.monitor.is_overloaded

    def for_request(self, caller: str) -> Allocation:
        self.cpu.note_caller(caller)
        return Allocation(self.memory, {caller: 1})

    def for_response(self, caller: str, joined_provider: str) -> ResponseBudget:
        return ResponseBudget(self.memory, self.cpu, caller, joined_provider)
