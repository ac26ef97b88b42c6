"""Start, inspect and break whole clusters on one machine."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
