"""Message framing, TLS and Submit codecs, shared by the node and the SDK."""
