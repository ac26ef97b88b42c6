"""Administrative tasks: audit, joining, key rotation, recovery and log repair."""
