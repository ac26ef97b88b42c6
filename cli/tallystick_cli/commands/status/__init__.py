"""`tallystick status`, with its helpers."""
