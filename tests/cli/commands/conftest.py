"""The commands are tested on the same fake cluster as the SDK."""

from tests.client.conftest import _nodes_are_tried_in_order, market
from tests.client.local_calls import local_calls

__all__ = ["_nodes_are_tried_in_order", "local_calls", "market"]
