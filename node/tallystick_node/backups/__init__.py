"""Creates, verifies and restores backups of the ledger's log."""
