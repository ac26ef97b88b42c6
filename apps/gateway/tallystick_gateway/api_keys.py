"""The gateway's API keys, which authenticate callers and determine who pays for their calls.

The console imports them from here, because it may not use the store of keys directly.
"""

from tallystick_gateway.store.api_keys import PREFIX, ApiKey, ApiKeys, Restrictions, hash_of

__all__ = ["PREFIX", "ApiKey", "ApiKeys", "Restrictions", "hash_of"]
