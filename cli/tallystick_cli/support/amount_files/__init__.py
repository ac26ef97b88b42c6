"""What the readers of payout files and customer files share: a table with an amount in each row."""
