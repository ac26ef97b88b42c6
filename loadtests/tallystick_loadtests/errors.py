"""The exceptions that the benchmarks and load tests raise.

BenchError
├── UnsuitableDiskError    the directory is in memory, where fsync has no effect
├── SetupFailedError       the accounts could not be created and funded
├── NodeUnresponsiveError        a node is unreachable
├── NotCaughtUpError       a node did not catch up, so losses cannot be counted
├── InvalidRunError        the results are invalid, such as after too many rejections
├── PeerMissingError       a baseline system is not installed or cannot run here
├── UnsupportedProfileError        a baseline system does not support the profile
├── PeerFailedError        a baseline's program failed; includes the end of its output
├── WrongMoneyError        balances or charges differ from what was acknowledged
└── LoadNotPreparedError   Locust found no prepared load directory
"""


class BenchError(Exception):
    """Base class for all benchmark and load test errors."""


class UnsuitableDiskError(BenchError):
    """The directory is on a memory file system, where fsync costs nothing."""


class SetupFailedError(BenchError):
    """The cluster or its test data could not be set up."""


class NodeUnresponsiveError(BenchError):
    """A node did not respond to a status request."""


class NotCaughtUpError(BenchError):
    """A node did not catch up with the leader's log in time."""


class InvalidRunError(BenchError):
    """A run's results are invalid, for example because too much was rejected."""


class PeerMissingError(BenchError):
    """A baseline system is not installed, or cannot run as any available user."""


class UnsupportedProfileError(BenchError):
    """A baseline system does not support the requested profile."""


class PeerFailedError(BenchError):
    """A program of a baseline system failed."""


class WrongMoneyError(BenchError):
    """The ledger's balances or charges differ from what was acknowledged."""


class LoadNotPreparedError(BenchError):
    """The load directory is not set or has not been prepared."""
