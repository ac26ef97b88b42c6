"""Errors raised when managing a local cluster."""

from tallystick_admin.errors import ClusterError


class NoClusterError(ClusterError):
    """The directory does not contain a cluster."""


class ClusterExistsError(ClusterError):
    """The directory already contains a cluster."""


class NodeStateError(ClusterError):
    """A node is not in the state that the operation requires, such as running."""


class AdditionCancelledError(ClusterError):
    """Adding a node was cancelled before the node became a voter."""


class DataError(ClusterError):
    """The demos' bundled usage data does not contain the requested items."""


class DemoError(ClusterError):
    """The demo failed to complete."""
