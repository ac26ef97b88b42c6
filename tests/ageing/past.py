"""Stores the responses about new records, and compares them with those of later years."""

import difflib
import pprint
import random
from collections import defaultdict
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date

from tests.ageing import clock

_SHOWN_LINES = 12


@dataclass(frozen=True)
class _Query:
    read: Callable[..., object]
    arguments: tuple
    day: date
    response: object


class Past:
    """`faults` has the first fault of each topic. The run continues, to find the others too."""

    def __init__(self, rng: random.Random) -> None:
        self.faults: dict[str, str] = {}
        self.compared_count = 0
        self.rng = rng
        self._queries: dict[str, list[_Query]] = defaultdict(list)

    def remember(self, topic: str, read: Callable[..., object], *arguments) -> None:
        """Calls `read`, whose result must never change."""
        with self.checking(topic):
            response = read(*arguments)
            assert response, f"{arguments}: nothing to compare"
            self._queries[topic].append(_Query(read, arguments, clock.now().date(), response))

    def review(self) -> None:
        """Repeats each topic's queries of one random earlier day."""
        for topic, queries in self._queries.items():
            if days := sorted({each.day for each in queries} - {clock.now().date()}):
                self._repeat(topic, self.rng.choice(days))

    def review_oldest(self) -> None:
        for topic, queries in self._queries.items():
            self._repeat(topic, queries[0].day)

    @contextmanager
    def checking(self, topic: str):
        """Records an exception as a fault."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - it fails the run at its end
            if topic not in self.faults:
                self.faults[topic] = f"{type(error).__name__}: {error}"
                print(f"FAULT on {clock.now():%F} in {topic}: {self.faults[topic]}")

    def _repeat(self, topic: str, day: date) -> None:
        with self.checking(topic):
            for query in (each for each in self._queries[topic] if each.day == day):
                response = query.read(*query.arguments)
                self.compared_count += 1
                assert response == query.response, _difference(query, response)


def _difference(query: _Query, response: object) -> str:
    old, new = (
        (each if isinstance(each, str) else pprint.pformat(each)).splitlines()
        for each in (query.response, response)
    )
    lines = [*difflib.unified_diff(old, new, n=0, lineterm="")][2:][:_SHOWN_LINES]
    return "\n    ".join([f"changed since {query.day}: {query.arguments!s:.200}", *lines])
