"""Production commands: genesis, nodes, certificates, backup, restore and audit."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
