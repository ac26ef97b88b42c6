"""Parsing and error messages for settings files, shared by the SDK and the node."""
