"""Hold objects: reserve funds, track usage and capture it."""
