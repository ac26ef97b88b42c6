"""These quick tests reach their fake nodes without gRPC's sockets."""

from tests.client.local_calls import local_calls

__all__ = ["local_calls"]
