"""The payer's side of cross-ledger payments."""
