"""Ed25519 keys, and small signed messages: read tokens, peer handshakes and vouchers."""
