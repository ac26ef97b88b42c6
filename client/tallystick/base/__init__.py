"""Internals that `Client` and `AsyncClient` share: the connection and method groups."""
