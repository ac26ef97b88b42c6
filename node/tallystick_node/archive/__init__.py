"""Signed epochs: the format in which old log is archived (format.md section 21, ADR 0028)."""
