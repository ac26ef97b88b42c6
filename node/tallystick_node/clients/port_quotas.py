"""Counts clients' connections and calls against the pools of capacities.py."""

import math
import time
from typing import NamedTuple

import structlog

from tallystick_node.capacities import Capacities, Pool, parse_host
from tallystick_node.limits import REFUSAL_LOG_INTERVAL_S

_log = structlog.get_logger(__name__)


class Slot(NamedTuple):
    """One unit of a pool, and the connection or principal that it counts against."""

    pool: Pool
    holder: str

    @property
    def refusal(self) -> str:
        """The message for a client that did not get this slot."""
        what, party = self.pool.replace("_", " "), parse_host(self.holder)
        return f"too many open {what} for {party} on this node: try again later, or another node"


class PortQuotas:
    """Grants slots, and warns the operator about refusals."""

    def __init__(self, capacities: Capacities) -> None:
        self._capacities = capacities
        self._warned_s = dict.fromkeys(Pool, -math.inf)

    def try_acquire(self, slot: Slot) -> bool:
        capacity = self._capacities[slot.pool]
        if capacity.try_acquire(slot.holder):
            return True
        if time.monotonic() - self._warned_s[slot.pool] >= REFUSAL_LOG_INTERVAL_S:
            self._warned_s[slot.pool] = time.monotonic()
            _log.warning(
                "refusing a client that has used up its share of a pool",
                pool=slot.pool.value,
                client=parse_host(slot.holder),
                used=capacity.taken,
                size=capacity.size,
            )
        return False

    def release(self, slot: Slot) -> None:
        self._capacities[slot.pool].release(slot.holder)
