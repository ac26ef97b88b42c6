"""Payments to other ledgers: introductions, the offers of agents, and how a payer follows one."""
