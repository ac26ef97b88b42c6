"""`tallystick account import`: opens and funds the accounts of a file of customers."""
