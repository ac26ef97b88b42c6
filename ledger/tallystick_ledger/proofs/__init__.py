"""Merkle proofs, signed checkpoints and receipts that can be verified offline."""
