"""Verifies a backup, and restores the ledger from it. `ledger.restore_ledger` does all of it."""
