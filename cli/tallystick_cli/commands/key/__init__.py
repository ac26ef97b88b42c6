"""`tallystick key`, with its helpers."""
