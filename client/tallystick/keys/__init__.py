"""Signing keys: key files, and the choice of signer."""
