"""What nodes and clients share besides the ledger's definition.

That is the wire protocol (`v1`, `transport`), the clock, backoff, file locks and durable writes.
"""
