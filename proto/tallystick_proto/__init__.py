"""The wire protocol: `.proto` files and generated code in `v1`, plus framing and TLS."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
