"""Builds and signs envelopes."""
