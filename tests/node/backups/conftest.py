"""Fixtures for the tests of backups and restores."""

from tests.node.backups.stopped_group import group

__all__ = ["group"]
