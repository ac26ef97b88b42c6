"""The stages of a paid call."""
