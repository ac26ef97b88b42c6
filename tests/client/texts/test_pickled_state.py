"""Objects that an earlier release has pickled get defaults for their newer fields."""

import copy

import pytest

from tallystick.prices import ImportPolicy
from tallystick.prices.import_report import ImportReport
from tallystick.reading.node_health import HealthDetails

HEALTH = [("disk",), 5, True, False, 60, 70, None, (2,), None, True]
REPORT = {"book": "litellm", "source_sha256": "", "entries": 3, "models": 2, "items": []}


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ([True, False, True, False], ImportPolicy(repair=True, same_as_parents=True)),
        (HEALTH, HealthDetails(*HEALTH)),
        ((None, REPORT), ImportReport(**REPORT)),
    ],
)
def test_a_state_without_the_newer_fields_is_restored(state, expected):
    restored = object.__new__(type(expected))
    restored.__setstate__(state)
    assert all(getattr(restored, x) == getattr(expected, x) for x in expected.__slots__)
    assert copy.deepcopy(expected) == expected
