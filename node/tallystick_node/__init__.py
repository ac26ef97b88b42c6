"""The ledger server: admission, Raft, storage and gRPC services around the deterministic core."""
