"""Reads hand-edited configuration files and reports errors with their location."""
