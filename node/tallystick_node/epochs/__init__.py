"""Signed epochs: the format in which old log is archived (format.md section 20, ADR 0028)."""
