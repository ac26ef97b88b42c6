"""`tallystick receipt` and `verify`, with their helpers."""
