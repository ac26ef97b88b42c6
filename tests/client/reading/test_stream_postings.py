"""A stream's postings equal the projection's, wherever the stream began."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.client.statements.histories import random_ledger
from tests.client.statements.test_projection import BLOCKS, project

from tallystick import RecordPage
from tallystick.reading import stream_postings
from tallystick.reading.stream_postings import StreamPostings


def reader_of(made, *, is_pruned):
    def rows(table):
        async def get(ids, *_):
            return [None if is_pruned else table.get(each) for each in ids]

        return get

    async def records(request, *_):
        return RecordPage(made.histories[request.account], b"", 0)

    state = made.state
    return SimpleNamespace(holds=rows(state.holds), channels=rows(state.channels), records=records)


@pytest.mark.thorough
@pytest.mark.parametrize("is_pruned", [False, True])
async def test_a_stream_that_resumes_at_each_record_has_the_same_postings(is_pruned, monkeypatch):
    monkeypatch.setattr(stream_postings, "decode_page", lambda page, **_: page)
    causes = set()
    for made in (random_ledger(seed, BLOCKS) for seed in range(8)):
        reader = reader_of(made, is_pruned=is_pruned)
        with project(made) as projection:
            for account in projection.accounts():
                entries, resumed = [(account, each) for each in made.histories[account]], ()
                for entry in entries:
                    resumed += await StreamPostings(reader, None, 1).changes([entry])
                assert resumed == await StreamPostings(reader, None, 1).changes(entries)
                expected = [replace(x, model=b"") for x in projection.postings(account, 0, 2**62)]
                assert [replace(x.posting, model=b"") for x in resumed] == expected
                causes |= {each.cause for each in expected}
    assert {"EXTEND", "TOP_UP"} <= causes
