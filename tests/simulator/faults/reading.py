"""Planted faults in which reads miss earlier acknowledged writes."""

import asyncio
from typing import Any

import pytest
from tallystick_core import ReadNotReady
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import programs, reads

from tallystick.reading.changes import ChangeReader
from tallystick_node.consensus.read_index import ReadBatcher
from tallystick_node.consensus.replica import Replica
from tallystick_node.reading.reads import Reads


@planted(says="was acknowledged before it asked", scene=reads.a_former_leader_is_asked)
def reads_do_not_ask_the_leader(patch: pytest.MonkeyPatch) -> None:
    async def wait(*_: Any, **__: Any) -> None:
        """Skips the wait, so the read uses the node's local state."""

    patch.setattr(Reads, "wait_for_state", wait)


@planted(says="was acknowledged before it asked", scene=reads.a_slow_follower_is_asked)
def reads_do_not_wait_until_it_is_applied(patch: pytest.MonkeyPatch) -> None:
    async def wait(*_: Any) -> None:
        """Skips the wait for committed entries to be applied."""

    patch.setattr(Reads, "wait_for_index", wait)


@planted(says="was acknowledged before it asked", scene=reads.a_leader_was_asleep)
def a_leader_answers_reads_by_itself(patch: pytest.MonkeyPatch) -> None:
    ask = Replica.read_index

    async def read_index(replica: Replica) -> int:
        return replica._consensus.commit_index if replica.may_propose else await ask(replica)

    patch.setattr(Replica, "read_index", read_index)


@planted(says="was acknowledged before it asked", scene=reads.a_new_leader_is_asked)
def a_new_leader_answers_reads_at_once(patch: pytest.MonkeyPatch) -> None:
    ask = Replica._request_read_index

    def ask_or_answer(replica: Replica, context: bytes) -> None:
        try:
            ask(replica, context)
        except ReadNotReady:
            replica._read_batcher.complete_round(context, replica._consensus.commit_index)

    patch.setattr(Replica, "_request_read_index", ask_or_answer)


@planted(says="was acknowledged before it asked", scene=reads.a_second_reader_comes)
def reads_share_a_question_under_way(patch: pytest.MonkeyPatch) -> None:
    read_index = ReadBatcher.read_index

    async def share(batcher: ReadBatcher) -> int:
        if not batcher._rounds:
            return await read_index(batcher)
        read = asyncio.get_running_loop().create_future()
        batcher._rounds[max(batcher._rounds)].append((read, float("inf")))
        return await read

    patch.setattr(ReadBatcher, "read_index", share)


@planted(says="a watcher saw", scene=programs.a_watcher_changes_nodes)
def a_watch_begins_anew_at_another_node(patch: pytest.MonkeyPatch) -> None:
    page = ChangeReader.page

    async def page_from_now(changes, query, _, deadline_s):
        return await page(changes, query, await changes.end(query.key, deadline_s), deadline_s)

    patch.setattr(ChangeReader, "page", page_from_now)


@planted(says="was acknowledged before it asked", scene=reads.a_read_index_arrives_late)
def a_late_response_completes_a_newer_read(patch: pytest.MonkeyPatch) -> None:
    complete = ReadBatcher.complete_round

    def complete_all(batcher: ReadBatcher, _: bytes, index: int) -> None:
        complete(batcher, batcher._context, index)

    patch.setattr(ReadBatcher, "complete_round", complete_all)


@planted(says="the first read", scene=reads.a_read_index_arrives_late)
def a_retry_discards_the_earlier_response(patch: pytest.MonkeyPatch) -> None:
    complete = ReadBatcher.complete_round

    def complete_latest(batcher: ReadBatcher, context: bytes, index: int) -> None:
        if context == batcher._context:
            complete(batcher, context, index)

    patch.setattr(ReadBatcher, "complete_round", complete_latest)
