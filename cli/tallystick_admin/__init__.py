"""Administration of a ledger: genesis, nodes, certificates, backups and audits."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
