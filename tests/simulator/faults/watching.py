"""Planted faults in which a follower silently skips payments."""

from dataclasses import replace

import pytest
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import watching

from tallystick.reading.changes import ChangeReader
from tallystick.reading.cursors import RestoreHistory


@planted(says="skipped [1-9]", scene=watching.many_watches_start_slowly)
def a_watch_starts_when_a_node_gets_its_request(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChangeReader, "end_at", lambda self, _, *context: self.end(*context))


@planted(says="skipped [1-9]", scene=watching.watches_span_restores)
def a_follower_resumes_from_a_bare_sequence_number(patch: pytest.MonkeyPatch) -> None:
    async def wait_for_the_number(changes, query, cursor, deadline_s):
        page = await changes._read_page(query, cursor, deadline_s)
        reached = max(cursor.next_sequence, page.cursor.next_sequence)
        return replace(page, cursor=page.cursor.moved_to(reached))

    patch.setattr(RestoreHistory, "check", lambda *_: None)
    patch.setattr(ChangeReader, "page", wait_for_the_number)
