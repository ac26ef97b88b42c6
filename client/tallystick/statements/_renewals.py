"""Renews a mandate in one atomic envelope, and recognizes the result."""

import time
from collections.abc import Iterable
from typing import NamedTuple

from tallystick.building.draft import build
from tallystick.client import Client
from tallystick.keys.keyfile import Signer
from tallystick.results import Created
from tallystick_ledger.ids import AccountId, CardId, MandateId, PrincipalId, TimestampNs
from tallystick_ledger.records import Mandate, MandateEnd
from tallystick_ledger.state_rows import MandateRow


class Terms(NamedTuple):
    payer_account: AccountId
    payee: PrincipalId
    cap: int
    cap_each: int
    card: CardId


def renew_mandate(
    client: Client, old: Iterable[MandateRow], terms: Terms, lifetime_ns: int, owner: Signer
) -> Created[MandateId]:
    """Ends mandates and gives a new one, so that the payee never has both or neither."""
    draft, now_ns = client.draft(owner), time.time_ns()
    for row in old:
        if not row.is_over(now_ns):
            draft.add(MandateEnd(row.mandate))
    new = build(Mandate, expires_at_ns=TimestampNs(now_ns + lifetime_ns), **terms._asdict())
    mandate = MandateId(draft.add_creating(new))
    return Created(mandate, client.submit(draft.seal(atomic=True), signer=owner).require_ok())


def replaces(new: MandateRow, old: MandateRow) -> bool:
    """Whether a mandate was created by the record that follows another's cancellation."""
    return new.created_at_ns == old.ended_at_ns + 1
