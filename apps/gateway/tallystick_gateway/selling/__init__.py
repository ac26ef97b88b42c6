"""Changes what the seller sells: its servers, its models and their names on the ledger."""
