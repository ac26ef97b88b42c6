"""Keeps the lines of a request log that the check of one period needs.

A line outside the period matters if the period has its hold, or another line with its ID. That is
known only after the ledger has been read, so such lines wait in a temporary file.
"""

import heapq
import json
import sqlite3
from collections.abc import Container, Iterable, Iterator
from dataclasses import replace
from operator import attrgetter, itemgetter
from typing import Final

from tallystick.prices.meters import Group
from tallystick.prices.usage import Usage
from tallystick.statements.reconciliation.request_log import Request, tokens

_TEST_ID: Final = "health-check"
_TEST_TOKENS: Final = {Group.INPUT_TOKENS: 256, Group.OUTPUT_TOKENS: 16}  # with a chat template
_SPARE_TESTS: Final = 100  # for outages, during which the log gets no calls
# The fields of a `Request` that JSON can store as they are.
_PLAIN: Final = [x for x in Request.__match_args__ if x not in {"hold", "usage", "detailed"}]
_plain_values: Final = attrgetter(*_PLAIN)


class PeriodLog:
    """A request log, for a period in Unix nanoseconds. Close it to delete its temporary file.

    Attributes:
        period: The period.
        line_count: The number of requests in the whole log.
    """

    def __init__(self, period: range) -> None:
        self.period: Final = period
        self.line_count = 0
        self._own: list[tuple[int, Request, int]] = []  # position, line, and rank among the tests
        self._others = sqlite3.connect("")  # in a temporary file, once it outgrows its cache
        self._others.execute("CREATE TABLE line (position INTEGER PRIMARY KEY, hold, request)")
        self._named: set[bytes] = set()  # by the period's lines
        self._unseen: set[bytes] = set()  # by lines without a time, and not seen in the ledger
        self._test_count = 0
        self._free_test_count = _SPARE_TESTS

    def close(self) -> None:
        self._others.close()

    def add(self, requests: Iterable[Request]) -> None:
        """Adds the log's lines, in their order."""
        for request in requests:
            self.line_count += 1
            self._free_test_count += bool(request.hold)
            is_test = request.is_owed and _is_short_test(request)
            self._test_count += is_test
            if self._is_own(request):
                self._own.append((self.line_count, request, self._test_count * is_test))
                self._named.add(request.hold)
            elif request.hold:
                row = self.line_count, request.hold, _encode(request)
                self._others.execute("INSERT INTO line VALUES (?, ?, ?)", row)
                if request.time_ns is None:
                    self._unseen.add(request.hold)

    def _is_own(self, request: Request) -> bool:
        """Whether a line surely belongs to the period. One without a time takes its hold's."""
        return not request.hold if request.time_ns is None else request.time_ns in self.period

    def needs(self, hold: bytes, created_ns: int) -> bool:
        """Whether the check needs a hold. `lines` relies on being told of each hold left out."""
        self._unseen.discard(hold)
        return created_ns in self.period or hold in self._named

    def lines(self, holds: Container[bytes]) -> Iterator[Request]:
        """Yields, in the log's order, the period's lines and all other lines of `holds`.

        A line without a time whose hold does not exist belongs to every period.
        """
        merged = heapq.merge(self._own_lines(), self._other_lines(holds), key=itemgetter(0))
        return (request for _, request in merged)

    def _own_lines(self) -> Iterator[tuple[int, Request]]:
        """Marks a hub's short test calls as free. Most follow a call, which bounds their number."""
        for position, request, rank in self._own:
            is_free = 0 < rank <= self._free_test_count
            yield position, replace(request, is_owed=False) if is_free else request

    def _other_lines(self, holds: Container[bytes]) -> Iterator[tuple[int, Request]]:
        for position, hold, stored in self._others.execute("SELECT * FROM line ORDER BY position"):
            if hold in holds or hold in self._unseen:
                request = _decode(hold, stored)
                if hold in holds or request.time_ns is None:
                    yield position, request


def _encode(request: Request) -> str:
    usage = None if request.usage is None else [(meter.label, n) for meter, n in request.usage]
    return json.dumps((usage, [each.name for each in request.detailed], _plain_values(request)))


def _decode(hold: bytes, text: str) -> Request:
    counts, groups, values = json.loads(text)
    usage = None if counts is None else Usage(dict(counts))
    plain = dict(zip(_PLAIN, values, strict=True))
    return Request(hold=hold, usage=usage, detailed=frozenset(Group[x] for x in groups), **plain)


def _is_short_test(request: Request) -> bool:
    if request.hold or _TEST_ID not in request.request_id:
        return False
    if request.usage is None:
        return not request.events
    return all(tokens(request.usage, group) <= limit for group, limit in _TEST_TOKENS.items())
