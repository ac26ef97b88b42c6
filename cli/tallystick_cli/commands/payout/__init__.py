"""`tallystick transfer --file`, and the reader of payout files."""
