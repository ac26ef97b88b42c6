"""`tallystick meter` and `mandate`, with their helpers."""
