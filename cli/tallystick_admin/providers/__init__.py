"""What the `provider` commands find out: who holds which power, and what a removal changes."""
