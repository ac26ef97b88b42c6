"""A short instance of shared_holds_soak.py."""

import pytest
from tests.cluster import shared_holds_soak

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_shared_holds_are_paid_or_released_through_a_kill(tmp_path):
    seen = shared_holds_soak.run(tmp_path, consumers=20, seconds=1, callers=64, kills=1)
    assert seen["cancelled"]
    assert seen["MandateRefused"]
