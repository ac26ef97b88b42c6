"""Local clusters, `tallystick dev` and the pytest fixture."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
