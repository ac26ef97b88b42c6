"""`tallystick rules`, with its helpers."""
