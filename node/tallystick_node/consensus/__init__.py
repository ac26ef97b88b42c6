"""Raft consensus: a sans-I/O state machine and the replica that drives it."""
