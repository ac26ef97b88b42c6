"""A model call and the hold that pays for it. Both the HTTP server and the LiteLLM hook charge
calls through this module.
"""

import logging
from typing import Final

from tallystick import CaptureSource, Meter, TallystickError, Usage
from tallystick.prices.meters import Group
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.bounded_usage import BoundedTracker, lowered
from tallystick_gateway.apis.usage_tracker import UsageTracker
from tallystick_gateway.billing.hold import Charge, Hold, NoHold
from tallystick_gateway.billing.hold_journal import Rebate, RecordedUsage
from tallystick_gateway.calls.recount import Recount
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.upstreams.estimates import Estimator

_LOG: Final = logging.getLogger("tallystick.gateway")


class PaidCall:
    """A model call whose funds are on hold. `charge` must be called exactly once.

    `tracker` has the usage so far, and `estimator` completes what the server has not counted.
    `recount` is set if the provider has joined a hub, or competes with another upstream.
    """

    def __init__(
        self,
        request: Request,
        hold: Hold | NoHold,
        tracker: UsageTracker,
        estimator: Estimator,
        metrics: Metrics,
        held_prompt_tokens: int,
        recount: Recount | None,
    ) -> None:
        self.request = request
        self.hold = hold
        self.tracker = tracker
        self.estimator = estimator
        self.recount = recount
        self._metrics = metrics
        self._held_prompt = held_prompt_tokens
        self._held_output = request.output_bound
        self._recorded_usages = self._recorded_output = -1
        # For `_record_fast_path`: the tracker's `parsed_usages` and the hold's `may_rebate` when
        # the usage was last recorded in full, unless it was an estimate; and the count since then.
        self._exact_base: tuple[int, bool] | None = None
        self._counted_output = 0

    @property
    def is_within_hold(self) -> bool:
        """Whether the token counts so far are within those that the hold was sized for. Fast enough
        to check on every chunk.
        """
        tracker = self.tracker
        return tracker.output_tokens <= self._held_output and (
            tracker.prompt is None or tracker.prompt_tokens <= self._held_prompt
        )

    async def grow_hold(self) -> bool:
        """Increases the hold to cover the usage so far, plus extra headroom if the customer can
        afford it.

        Until the server has counted the prompt, the part of the hold that is for the prompt is not
        spent on output.

        Returns:
            Whether the usage so far is covered.
        """
        tracker, usage = self.tracker, self.tracker.used(self._held_prompt).usage
        headroom = max(limits.HOLD_HEADROOM_TOKENS, self._held_output - tracker.output_tokens)
        try:
            while not await self.hold.cover(usage + Usage({Meter.OUTPUT: headroom})):
                if not headroom:
                    return False
                headroom //= 4
        except TallystickError:  # a rate card with a gap; `charge` reports it
            return False
        self._held_prompt = usage.input_length
        self._held_output = tracker.output_tokens + headroom
        return True

    def only_relayed(self, used: RecordedUsage, relayed_tokens: int) -> RecordedUsage:
        """Returns the usage of a stream that was cut off. A joined provider chooses the size of
        its chunks, so it is not paid for the chunk that exceeded the hold, nor for later ones.
        """
        if self.request.route.joined is None:
            return used
        counts = lowered(dict(used.usage), Group.OUTPUT_TOKENS, relayed_tokens)
        return RecordedUsage(Usage(counts), CaptureSource.GATEWAY_COUNTED)

    def record(self) -> None:
        """Writes the usage so far to the journal. Call this method before sending output to the
        client.

        Raises:
            JournalFull: It was not written.
        """
        tracker = self.tracker
        tokens = tracker.output_tokens
        more = tokens - self._recorded_output
        if tracker.usages == self._recorded_usages and more >= 0:
            self.hold.record_more(self._counted_output + more, is_counted=not more)
            return
        if not self._record_fast_path(more):
            estimate = None if tracker.prompt else self.estimator.capped(tracker.prompt_tokens)
            used, is_own = tracker.used(estimate), self.request.route.joined is None
            self.hold.record(used, self._rebate(used) if is_own else None)
            base = tracker.parsed_usages, self.hold.may_rebate
            self._exact_base, self._counted_output = None if used.is_estimate else base, 0
        self._recorded_usages, self._recorded_output = tracker.usages, tokens

    def _record_fast_path(self, more: int) -> bool:
        """Records `more` output tokens if a running usage has changed nothing else, and returns
        whether. A crash then has the same result as if the whole usage had been recorded.
        """
        if self._exact_base is None:
            return False
        parsed_usages, may_rebate = self._exact_base
        if may_rebate != self.hold.may_rebate:  # a full journal may have missed `forgo_rebate`
            return False
        if not self.tracker.has_only_counted_since(parsed_usages):
            return False
        self.hold.record_more(self._counted_output + more, is_counted=True)
        self._counted_output += more
        return True

    async def with_rebate(self, used: RecordedUsage, *, is_limited: bool) -> RecordedUsage:
        """Returns the usage after the seller's failure, unless the hold has forgone its rebate.

        With `is_limited`, the rebate counts against the customer's limit, and must be within it.
        """
        rebate = self._rebate(used)
        if rebate is None or (is_limited and not await self.hold.admit_rebate()):
            return used
        return rebate.apply(used)

    def _rebate(self, used: RecordedUsage) -> Rebate | None:
        if self.tracker.knows_cache_hit:
            return None
        return self.hold.rebate(used.usage, is_estimate=self.tracker.prompt is None)

    async def charge(self, used: RecordedUsage | None) -> Charge:
        """Charges for the call's usage, and releases the rest of its hold. If the usage is None,
        the call is free.
        """
        model = self.request.model
        charge = await self.hold.settle(used, model)
        if used is not None:
            self._metrics.charged(model, used, charge.loss)
        is_lowered = used and isinstance(self.tracker, BoundedTracker) and self.tracker.is_lowered
        if is_lowered and isinstance(self.hold, Hold):
            self._metrics.lowered(self.hold.payee.signer.name, model, self.request.id)
        if charge.loss:
            hold = self.hold.id.hex()
            _LOG.warning("A call to %s cost more than its hold %s, which cannot grow.", model, hold)
        if self.tracker.unknown_fields:
            self._metrics.unknown_fields(model, sorted(self.tracker.unknown_fields))
        return charge

    def paid_share(self, used: RecordedUsage, charge: Charge) -> float:
        """Returns the fraction of the output that a charge pays for, after the prompt's cost is
        deducted.
        """
        if not charge.loss:
            return 1.0
        total = charge.amount + charge.loss
        prompt = self.hold.cost(self.tracker.prompt_only(used.usage.input_length).usage)
        if not self.request.api.generates:
            return charge.amount / total
        return max(0, charge.amount - prompt) / max(1, total - prompt)
