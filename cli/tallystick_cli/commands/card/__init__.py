"""`tallystick card`, with its helpers."""
