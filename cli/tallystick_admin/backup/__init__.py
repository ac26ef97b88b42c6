"""Backups: copying a running ledger's log, and the archive, audit, salvage and restore of it."""
