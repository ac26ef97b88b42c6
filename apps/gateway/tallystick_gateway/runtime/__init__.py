"""Starts, reloads and stops a gateway's processes."""
