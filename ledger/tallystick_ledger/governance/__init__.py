"""Membership, and the documents that operators sign to recover a node or restore a ledger."""
