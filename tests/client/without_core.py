"""A pytest plugin that hides the native core from the SDK, as on a machine without cargo.

The fake nodes use real node components that need the core, so it is restored after the SDK has
checked: `python -m pytest -p tests.client.without_core tests/client/resources/test_payments.py`.
"""

import sys

sys.modules["tallystick_core"] = None  # type: ignore[assignment]  # how Python blocks an import

from tallystick_ledger import native  # noqa: E402

del sys.modules["tallystick_core"]
assert not native.is_installed
