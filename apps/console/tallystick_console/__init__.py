"""The web console of a gateway, and the auditor's console. See docs/guides/console.md."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
