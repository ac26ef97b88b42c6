"""The audit of payments between two ledgers: `extract` reads each log, `judge` compares them."""
