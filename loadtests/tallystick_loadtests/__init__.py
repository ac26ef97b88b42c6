"""Load: native benchmark, locust users, scenarios and recorded results."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
