"""Counts and prices tokens, and charges the cost to holds. This package is independent of HTTP."""
