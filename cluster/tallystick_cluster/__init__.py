"""Creates and manages local clusters for development and testing."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
