"""The gateway's errors and refusals, and the problems that it lists for the seller."""
