"""Connections to the nodes, and the submission and retry of envelopes."""
