"""Revokes API keys, and removes the members that lose their last key. It blocks.

This needs only the database, so it works at once, even while the ledger is unreachable. A plan then
ends the SPEND key. That lets a restored database learn of the removal from the ledger.
"""

from collections.abc import Sequence

from tallystick_gateway.customers import enrolment, rules
from tallystick_gateway.customers.rules import Actor
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.store import key_changes
from tallystick_gateway.store.api_keys import ApiKey, ApiKeys


def revoke(keys: ApiKeys, name: str, by: Actor | None = None) -> ApiKey:
    with keys.database.change():
        key = keys.get(name)
        if not rules.may_revoke(by, key):
            raise NotFound(f"API key {name} not found.")
        end(keys, [key], by)
        return keys.get(name)


def end(keys: ApiKeys, ending: Sequence[ApiKey], by: Actor | None) -> None:
    """Revokes some keys of one member."""
    with keys.database.change() as change:
        actor = enrolment.load_actor(keys.database, by)
        if actor:
            active = keys.select(account=actor.key.account, revoked_at=0)
            rules.require_other_key(actor.customer, ending, active)
        key_changes.revoke_all(change, ending)
        # A login must not force an unmanaged team's owner to sign a new key for a member.
        is_kept = actor and ending[0].identity and not actor.customer.is_managed
        if not (is_kept or ending[0].parent):
            key_changes.retire_spend_key(change, ending[0].member_id)
