"""Errors raised when administering a cluster."""


class ClusterError(Exception):
    """Base class for errors in the administration of a cluster."""


class NodeFailedError(ClusterError):
    """A node's process exited unexpectedly.

    The message includes the end of the node's log.
    """


class NotReadyError(ClusterError):
    """The cluster did not reach the expected state before the timeout."""
