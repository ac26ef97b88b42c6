"""`tallystick refund`, `reprice` and `dispute`, with their helpers."""
