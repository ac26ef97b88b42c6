"""Measures every job whose cost grows with the number of calls, at two sizes."""
