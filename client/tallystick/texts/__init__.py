"""Parsing and formatting of amounts, names, times and text files."""
