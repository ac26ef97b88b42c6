"""The server: admission, consensus shell, storage and services around the deterministic core."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
