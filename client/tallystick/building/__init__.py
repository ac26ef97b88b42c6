"""Builds records and signed envelopes."""
