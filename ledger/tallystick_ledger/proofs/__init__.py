"""The Merkle log and what it proves: signed checkpoints, receipts and cross-ledger payments."""
