"""Replays a log offline, and verifies every block."""
