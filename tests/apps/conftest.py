"""Makes the fake ledgers of the apps' tests cheaper."""

import pytest
from tallystick_core import _core
from tests.client.local_calls import local_calls

from tallystick_ledger.signing import ed25519_zip215

__all__ = ["local_calls"]


@pytest.fixture(autouse=True, scope="module")
def _core_checks_new_keys():
    """The specification takes milliseconds for each key. tests/core compares the two checks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ed25519_zip215, "is_acceptable_key", _core.key_is_acceptable)
        yield
