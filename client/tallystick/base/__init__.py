"""Internals shared by the clients and their method groups, such as `client.accounts`."""
