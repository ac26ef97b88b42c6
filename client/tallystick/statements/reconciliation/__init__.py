"""Lets a hub's provider check that every call was paid, for `tallystick reconcile`.

`comparison` matches the provider's `request_log` with the `evidence` from the ledger, and
`commission_replay` checks the hub's commission. Neither the cache nor the hub is trusted. The log
and the history are each read once, and `period_log` decides which calls stay in memory.
"""
