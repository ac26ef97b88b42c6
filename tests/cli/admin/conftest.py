"""Fixtures of the tests that run whole clusters."""

from tests.cluster.conftest import changeable, nodes

__all__ = ["changeable", "nodes"]
