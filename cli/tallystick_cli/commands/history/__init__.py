"""`tallystick history`, with its helpers."""
