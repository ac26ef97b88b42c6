"""A stream's postings equal the projection's, wherever the stream began."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import BLOCKS, project

from tallystick import ArchiveUnavailable, Kind, RecordPage
from tallystick.reading import stream_postings
from tallystick.reading.stream_postings import StreamPostings

pytestmark = pytest.mark.extended


def reader_of(made, source):
    def rows(table):
        async def get(ids, *_):
            return [table.get(each) if source == "state" else None for each in ids]

        return get

    async def records(request, *_):
        if source == "recent history" and not request.filter.since_ns:
            raise ArchiveUnavailable("unreachable")
        return RecordPage(made.histories[request.account], b"", 0)

    state = made.state
    return SimpleNamespace(holds=rows(state.holds), channels=rows(state.channels), records=records)


def entries_of(made, account):
    """Shows a FAIL to every account that it changed, as a node does."""
    fails = {x.sequence: x.data for x in made.records if x.ok and x.kind is Kind.FAIL}
    return [
        (account, replace(x, data=fails.get(x.sequence, x.data))) for x in made.histories[account]
    ]


@pytest.mark.parametrize("source", ["state", "history", "recent history"])
async def test_a_stream_that_resumes_at_each_record_has_the_same_postings(source, monkeypatch):
    monkeypatch.setattr(stream_postings, "decode_page", lambda page, **_: page)
    causes = set()
    for made in (random_ledger(seed, BLOCKS) for seed in range(8)):
        reader = reader_of(made, source)
        with project(made) as projection:
            for account in projection.accounts():
                entries, resumed = entries_of(made, account), ()
                for entry in entries:
                    resumed += await StreamPostings(reader, None, 1).changes([entry])
                assert resumed == await StreamPostings(reader, None, 1).changes(entries)
                expected = [replace(x, model=b"") for x in projection.postings(account, 0, 2**62)]
                assert [replace(x.posting, model=b"") for x in resumed] == expected
                causes |= {each.cause for each in expected}
    assert {"EXTEND", "TOP_UP"} <= causes
