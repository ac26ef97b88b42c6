"""Result types and helpers for read requests."""
