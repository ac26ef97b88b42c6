"""Benchmarks and load tests that measure a real cluster."""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
