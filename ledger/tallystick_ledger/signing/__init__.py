"""Ed25519 keys, and signed read tokens, peer handshakes and vouchers."""
