"""Documents that are signed without contacting the ledger: quotes and vouchers."""
