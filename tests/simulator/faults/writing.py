"""Planted faults in which a node or the SDK reports the wrong outcome to a payer."""

from typing import Any

import pytest
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import answers, clocks, liars, programs

from tallystick.holding.reservation import Hold
from tallystick.reading.second_node_confirmation import Confirmer
from tallystick.transport.direct_connection import DirectConnection
from tallystick.transport.node_pool import NodePool
from tallystick.transport.submit_outcomes import PendingEnvelope
from tallystick_node.storage import Store
from tallystick_node.writing import duplicate_lookup, pipeline
from tallystick_node.writing.duplicate_lookup import DuplicateLookup
from tallystick_node.writing.submission import ProposedBlock, Submission
from tallystick_node.writing.tick_proposer import Ticker


@planted(says="does not have payment", scene=answers.many_pay_at_once)
def answers_are_in_another_order_than_the_block(patch: pytest.MonkeyPatch) -> None:
    def remember(term: int, submissions: list[Submission], proposed_s: float) -> ProposedBlock:
        return ProposedBlock(term, submissions[::-1], proposed_s)

    patch.setattr(pipeline, "ProposedBlock", remember)


@planted(says="does not have payment", scene=answers.one_pays_over_a_link)
def answers_on_a_link_go_to_the_newest_message(patch: pytest.MonkeyPatch) -> None:
    answered = DirectConnection._on_response

    def answer_newest(self: DirectConnection, message: bytes) -> None:
        self._unanswered.rotate()
        answered(self, message)

    patch.setattr(DirectConnection, "_on_response", answer_newest)


@planted(says="has got ., and . was acknowledged", scene=answers.a_payer_asks_a_day_later)
def old_envelopes_are_not_looked_up(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Store, "uses_of_id", lambda *_: ())


@planted(says="TOO_LATE was said of", scene=answers.a_payment_expires_under_way)
def too_late_is_said_by_the_clock(patch: pytest.MonkeyPatch) -> None:
    find = DuplicateLookup._find_one
    patch.setattr(
        DuplicateLookup, "_find_one", lambda self, envelope, _: find(self, envelope, 2**64)
    )


@planted(says="a hold has not expired", scene=clocks.a_hold_expires_while_nobody_pays)
def time_stands_still_while_nobody_pays(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Ticker, "is_tick_due", lambda *_: False)


@planted(says="has got ., and . was acknowledged", scene=answers.a_payer_gives_up)
def the_sdk_takes_silence_for_a_refusal(patch: pytest.MonkeyPatch) -> None:
    give_up = PendingEnvelope.give_up

    def forget(waiting: PendingEnvelope[Any], reason: str) -> None:
        waiting.is_in_doubt = waiting.in_flight = False
        give_up(waiting, reason)

    patch.setattr(PendingEnvelope, "give_up", forget)


@planted(says="has got ., and . was acknowledged", scene=liars.a_leader_lies)
def the_sdk_believes_one_node(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        NodePool, "is_single_node", property(lambda _: True, lambda *_: None), raising=False
    )


@planted(says="have one place in the ledger", scene=answers.answers_are_lost)
def a_repeat_gets_the_first_answer_of_its_block(patch: pytest.MonkeyPatch) -> None:
    original = duplicate_lookup._original_result
    patch.setattr(
        duplicate_lookup,
        "_original_result",
        lambda block, _, count: original(block, block.header.first_sequence, count),
    )


@planted(says="was never made, and it is in flight", scene=answers.a_payment_expires_under_way)
def the_sdk_takes_not_yet_for_never(patch: pytest.MonkeyPatch) -> None:
    async def log_time(*_: Any) -> int:
        return 2**64

    patch.setattr(Confirmer, "_log_time", log_time)


@planted(says="was refused: ", scene=clocks.clocks_were_an_hour_ahead)
def the_sdk_does_not_learn_the_time(patch: pytest.MonkeyPatch) -> None:
    async def ask_time(_: Confirmer) -> None:
        """Skips asking for the ledger's time, so the SDK uses its own clock."""

    patch.setattr(Confirmer, "refresh_time", ask_time)


@planted(says="has got 31, and 71 was acknowledged", scene=programs.a_request_is_served)
def the_end_of_a_block_charges_nothing_more(patch: pytest.MonkeyPatch) -> None:
    async def end(hold: Hold, **_: bool) -> None:
        await hold.release()

    patch.setattr(Hold, "end", end)
