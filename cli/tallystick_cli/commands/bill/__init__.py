"""`tallystick bill`, with its helpers."""
