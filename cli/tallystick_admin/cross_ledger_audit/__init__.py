"""Reconciles the cross-ledger payments between two ledgers."""
