"""Finds the old rules and the expiries that `tallystick status` should warn about."""

import time
from collections.abc import Iterator

from tallystick.errors import AccessDenied, ConfigurationError, TallystickError
from tallystick.renewals import expiries
from tallystick.renewals.old_rules import old_rules_problem
from tallystick_cli.support import keyring
from tallystick_cli.support.session import Session
from tallystick_ledger.state_rows import KeyStatus, ZoneRow


def renewals_due(opened: Session) -> Iterator[str]:
    """Yields a sentence for old rules, and for each zone or object of the principal that is due."""
    now_ns = time.time_ns()
    try:
        if (rules := opened.client.rules()).is_upgrade_due:
            yield old_rules_problem(rules.version)
        yield from filter(None, (each.problem(now_ns) for each in _read(opened, now_ns)))
    except (AccessDenied, ConfigurationError):
        pass  # there is no key, or it may read only zones
    except TallystickError as error:
        yield f"Expiries could not be checked: {error.details}"


def _read(opened: Session, now_ns: int) -> Iterator[expiries.Expiry]:
    client, book = opened.client, opened.book
    zones = client.rows.get(ZoneRow, expiries.zone_ids(client.ledger_id))
    yield from map(expiries.zone_expiry, filter(None, zones))
    names = {
        each.content.key.public_key: each.name for each in keyring.local_keys(opened.directory)
    }
    for key in client.keys(client.principal):
        if key.status is KeyStatus.ACTIVE and (key.until_ns > now_ns or key.key in names):
            yield expiries.key_expiry(key, names.get(key.key, key.key.hex()))
    for row in client.mandates():
        if not row.is_over(now_ns):
            payer, payee = book.account_name(row.payer_account), book.principal_name(row.payee)
            yield expiries.mandate_expiry(row, f"The mandate from {payer} to {payee}")
    yield from (
        expiries.grant_expiry(each) for each in client.grants() if each.terms.is_live(now_ns)
    )
