"""The client's method groups, such as `client.accounts`.

Each module defines one async group. The blocking client wraps these.
"""
