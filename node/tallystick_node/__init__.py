"""The ledger server: admission, Raft, storage and gRPC services around the deterministic core."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
