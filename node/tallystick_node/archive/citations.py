"""Copies the details of cited records from the archive, when a block needs them.

A correct leader orders no block that cites a record before a node's local epochs. If one does, a
follower does not acknowledge the block until it has those details on its own disk.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from tallystick_node.applying.cited_payments import keep_citations, missing_citations
from tallystick_node.archive_jobs import ArchiveJob
from tallystick_node.errors import DamagedLogError
from tallystick_node.fatal_errors import exit_if_task_failed
from tallystick_node.limits import REPAIR_FIRST_RETRY_S
from tallystick_node.storage import Store


class CitationFetcher:
    """Use only on the event loop. `step_down` keeps the node from leading for a while."""

    def __init__(
        self, store: Store, alarm: Callable[[str], None], step_down: Callable[[], None]
    ) -> None:
        self._store, self._alarm, self._step_down = store, alarm, step_down
        self._for_append: asyncio.Task[None] | None = None
        self._for_apply: asyncio.Task[None] | None = None

    def has_citations(self, blocks: Iterable[bytes]) -> bool:
        """Returns whether the node has all that these blocks cite. If not, starts to copy it."""
        store = self._store
        found = (missing_citations(store, block, store.first_local_sequence) for block in blocks)
        missing = next(filter(None, found), None)
        if missing and (self._for_append is None or self._for_append.done()):
            self._for_append = asyncio.create_task(self._copy_once(missing))
            self._for_append.add_done_callback(exit_if_task_failed)
        return not missing

    def fetch_for_apply(self, block: bytes, resume: Callable[[], None]) -> None:
        """Calls `resume` once a committed block can be applied, and does not lead meanwhile."""
        self._for_apply = asyncio.create_task(self._copy_for_apply(block, resume))
        self._for_apply.add_done_callback(exit_if_task_failed)

    async def stop(self) -> None:
        tasks = [task for task in (self._for_append, self._for_apply) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _copy_once(self, sequences: Sequence[int]) -> None:
        try:
            await ArchiveJob(partial(keep_citations, self._store, sequences)).run()
        except DamagedLogError as error:
            self._alarm(f"a block cites record {sequences[0]}, which this node lacks: {error}")
            await asyncio.sleep(REPAIR_FIRST_RETRY_S)

    async def _copy_for_apply(self, block: bytes, resume: Callable[[], None]) -> None:
        store, sitting_out = self._store, asyncio.create_task(self._sit_out())
        try:
            while missing := missing_citations(store, block, store.old_log().base.next_sequence):
                await self._copy_once(missing)
        finally:
            sitting_out.cancel()
        resume()

    async def _sit_out(self) -> None:
        while True:
            await asyncio.sleep(REPAIR_FIRST_RETRY_S)  # a quick download needs no election
            self._step_down()
