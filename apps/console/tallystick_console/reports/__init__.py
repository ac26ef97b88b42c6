"""Reads the ledger and the projection for the pages."""
