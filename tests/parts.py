"""Splits the thorough tests into thirds, for checks that cannot run them all.

A test's part is derived from its module's name, so module fixtures start only once. Two modules
with long tests are split further. New modules are assigned automatically.
"""

from typing import Final
from zlib import crc32

COUNT: Final = 3
# Chosen so that the parts take about equally long, including the suites that `.ci/run` adds to
# each. The clusters in `tests/cluster` share two workers, so their sum counts.
_SALT: Final = b"25137"
_SPLIT: Final = frozenset(
    {"tests/differential/test_campaign.py", "tests/differential/test_mutants.py"}
)


def part_of(nodeid: str) -> int:
    """Returns the part for a pytest node id."""
    module = nodeid.partition("::")[0]
    return crc32(_SALT + (nodeid if module in _SPLIT else module).encode()) % COUNT
