"""The client-facing side of a node: authentication, reads and gRPC services."""
