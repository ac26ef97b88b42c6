"""The providers that have joined a hub, and the file with which each one joins."""

from tallystick_gateway.store.providers import Id, Member, Members, ProviderFile

__all__ = ["Id", "Member", "Members", "ProviderFile"]
