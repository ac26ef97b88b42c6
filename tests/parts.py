"""Splits the thorough tests into thirds, for checks that cannot run them all.

A test's part is derived from its module's name, so module fixtures start only once. Two modules
with long tests are split further. New modules are assigned automatically. The tests of money and
access belong to every part.
"""

from typing import Final
from zlib import crc32

COUNT: Final = 3
EVERY_PART: Final = (
    "tests/ageing/",
    "tests/cluster/test_corrections.py",
    "tests/cluster/test_hub_guide.py",
    "tests/console/",
    "tests/gateway/",
    "tests/hostile/",
    "tests/node/clients/",
)
# Chosen so that the parts take about equally long, including the suites that `.ci/run` adds to
# each. The clusters in `tests/cluster` share two workers, so their sum counts.
_SALT: Final = b"25137"
_SPLIT: Final = frozenset(
    {"tests/differential/test_campaign.py", "tests/differential/test_mutants.py"}
)


def includes(part: int, nodeid: str) -> bool:
    """Returns whether a part runs the test with this pytest node id."""
    if nodeid.startswith(EVERY_PART):
        return True
    module = nodeid.partition("::")[0]
    return crc32(_SALT + (nodeid if module in _SPLIT else module).encode()) % COUNT == part
