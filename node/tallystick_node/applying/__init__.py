"""Applies committed log entries and maintains indexes, snapshots and segments."""
