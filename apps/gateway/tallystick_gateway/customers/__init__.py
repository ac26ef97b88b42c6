"""Customers, their API keys and logins, and their history of calls."""
