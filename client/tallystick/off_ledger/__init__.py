"""Signed documents that are exchanged off the ledger: quotes and vouchers."""
