"""Ed25519 keys, and the authentication of read tokens, peer handshakes and vouchers."""
