"""`tallystick statement` and `follow`, with their helpers."""
