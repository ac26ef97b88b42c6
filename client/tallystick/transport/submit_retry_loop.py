"""The retry loop shared by the submitter and submit streams.

`submitter` sends envelopes and `bulk_submit_stream` sends whole messages. Both resend the *same
bytes* until there is an outcome, and `submit_outcomes.py` interprets each response.

At its deadline, an envelope that cannot have been committed fails with a rejection or a connection
error. Any other raises `OutcomeUnknown`. The default deadline is `valid_until` plus a margin,
because nothing can be committed after that.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Generic

import grpc.aio

from tallystick import limits
from tallystick.building.envelopes import Sendable
from tallystick.environment import Environment
from tallystick.errors import ConfigurationError
from tallystick.transport.deadline_timer import DeadlineTimer
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import Node, NotConnected
from tallystick.transport.submit_outcomes import (
    AttemptResult,
    Outcome,
    PendingEnvelope,
    record_missed_leader,
    record_rpc_failure,
    rpc_error,
)
from tallystick.transport.transfer_watch import SLOW_LINK
from tallystick_ledger.ids import NS_PER_S
from tallystick_proto.backoff import Backoff


class Delivery(ABC, Generic[Outcome]):
    """Sends envelopes to the leader, retrying until each has an outcome or times out."""

    def __init__(self, pool: NodePool, environment: Environment, attempt_timeout_s: float) -> None:
        """Sets up delivery without starting a task. Another node is tried after `attempt_timeout_s`
        without a response.
        """
        self._pool = pool
        self._environment = environment
        self._attempt_timeout_s = attempt_timeout_s
        self._deadline_timer = DeadlineTimer(self._expire_overdue)
        self._lookup_slots = asyncio.Semaphore(limits.ENVELOPES_JUDGED_AT_ONCE)

    def give_up_at(self, stored: Sendable, deadline_s: float | None = None) -> float:
        """Returns an envelope's deadline, in event loop time."""
        if deadline_s is None:
            left_ns = stored.valid_until_ns - self._environment.now_ns()
            deadline_s = max(0.0, left_ns / NS_PER_S) + limits.DECISION_MARGIN_S
        return asyncio.get_running_loop().time() + deadline_s

    @abstractmethod
    def _open(self) -> Iterable[PendingEnvelope[Outcome]]:
        """Returns all envelopes that are still waiting for an outcome."""

    @abstractmethod
    async def _attempt(self, node: Node, batch: list[PendingEnvelope[Outcome]]) -> AttemptResult:
        """Makes one attempt to send a batch to one node, and returns whether and how to retry."""

    def _expire_overdue(self, now_s: float) -> float:
        earliest_s = math.inf
        reason = "the deadline passed"
        if self._pool.has_slow_transfer:
            reason = f"{reason} ({SLOW_LINK})"
        for pending in self._open():
            if pending.deadline_at_s <= now_s:
                pending.give_up(reason)
            elif not pending.future.done():
                earliest_s = min(earliest_s, pending.deadline_at_s)
        return earliest_s

    async def _deliver(self, batch: list[PendingEnvelope[Outcome]], backoff: Backoff) -> None:
        """Retries a batch until every envelope in it has a result, even if errors occur."""
        try:
            await self._retry_loop(batch, backoff)
        except asyncio.CancelledError:
            for pending in batch:
                pending.give_up("the client was closed")
            raise
        except ConfigurationError as error:  # gRPC cannot run in this process
            for pending in batch:
                pending.fail(error)
        except BaseException as error:
            # Nothing awaits this task, so after a bug the callers would hang forever.
            for pending in batch:
                pending.give_up(f"{type(error).__name__} in the SDK: {error}")
            raise

    async def _retry_loop(self, batch: list[PendingEnvelope[Outcome]], backoff: Backoff) -> None:
        hints_in_a_row = 0
        while drop_finished(batch):
            node = self._pool.target
            was_hinted = self._pool.is_target_hinted
            attempt = await self._try_attempt(node, batch)
            is_leaving = attempt.node_failed or attempt.not_leader
            if attempt.needs_second_node and not is_leaving and drop_finished(batch):
                node, attempt = await self._try_second_node(node, batch, attempt)
            if not drop_finished(batch):
                return
            redirected = False
            if attempt.not_leader:
                redirected = self._pool.follow_leader_hint(node, attempt.leader)
            elif attempt.node_failed:
                self._pool.on_failure(node)
            hints_in_a_row = hints_in_a_row + 1 if redirected else 0
            if redirected and not hints_in_a_row % (limits.MAX_HINTS_IN_A_ROW + 1):
                self._pool.on_failure(self._pool.target)  # the hints may form a cycle
            if was_hinted and attempt.node_failed and node.is_connecting:
                continue  # the wait for the connection has replaced the backoff
            if not redirected or hints_in_a_row > limits.MAX_HINTS_IN_A_ROW:
                await asyncio.sleep(backoff.next_delay_s(attempt.retry_after_s))

    async def _try_second_node(
        self, first: Node, batch: list[PendingEnvelope[Outcome]], rejection: AttemptResult
    ) -> tuple[Node, AttemptResult]:
        """Sends a batch that `first` has rejected to the next node that responds.

        Other batches keep going to `first`, unless that node leads or names another known leader.
        """
        other_witnesses = set(self._pool.witnesses) - {first.address}
        for address in self._pool.addresses_after(first.address):
            node = self._pool.node(address)
            attempt = await self._try_attempt(node, batch)
            if not drop_finished(batch) and not attempt.responded_at_ns:  # nothing was sent
                break
            if attempt.node_failed or (attempt.not_leader and attempt.leader is None):
                continue
            if (
                attempt.not_leader
                and attempt.leader
                and attempt.leader.address not in other_witnesses
            ):
                break
            self._pool.switch(first, node)
            return node, attempt
        return first, rejection

    async def _try_attempt(
        self, node: Node, batch: list[PendingEnvelope[Outcome]]
    ) -> AttemptResult:
        """Makes one attempt, converting connection errors to an `AttemptResult`."""
        try:
            await self._pool.connect(node, min(limits.CONNECT_TIMEOUT_S, self._attempt_timeout_s))
            # A caller may have timed out or cancelled meanwhile, believing that nothing was sent.
            attempt = await self._attempt(node, batch) if drop_finished(batch) else AttemptResult()
        except NotConnected as error:
            for pending in batch:
                pending.cause, pending.advice = str(error), error.advice
            attempt = AttemptResult(node_failed=True)
        except grpc.aio.AioRpcError as error:
            attempt = record_rpc_failure(batch, rpc_error(error, node.address))
        if attempt.node_failed or attempt.not_leader:
            record_missed_leader(batch, node.address, attempt)
        return attempt


def drop_finished(batch: list[PendingEnvelope[Outcome]]) -> bool:
    """Removes finished envelopes from the batch, and returns whether any remain."""
    batch[:] = [pending for pending in batch if not pending.future.done()]
    return bool(batch)
