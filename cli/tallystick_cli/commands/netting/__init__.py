"""`tallystick netting`, with its helpers."""
