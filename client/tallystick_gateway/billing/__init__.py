"""Counts tokens, prices them, and charges them under holds. Nothing here knows HTTP."""
