"""Finds the units in which a key with spending limits can spend."""

from tallystick_cli.support.formatting import join_names
from tallystick_cli.support.posted_records import fetch_posted, try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.records import Key, KeyOperation, LimitTarget
from tallystick_ledger.state_rows import KeyRow


def _units_of_key(opened: Session, key: PublicKey) -> list[str] | None:
    """Returns the symbols of the units that a key is confined to, or None if it spends in all.

    Raises:
        TallystickError: A read failed.
    """
    limits = [each for each in opened.client.limits() if each.target is LimitTarget.KEY]
    first = _limited_key(opened, key, {each.subject for each in limits})
    if first is None or not first.is_confined:
        return None
    units = {each.unit for each in limits if each.subject == first.key}
    opened.load_units(*units)
    return sorted(opened.book.symbol(each) or each.hex() for each in units)


def describe_units(opened: Session, key: PublicKey) -> tuple[str, list[str] | None]:
    """Returns a sentence to append to a report, and the units that it names. Never raises."""
    units = try_read(lambda: _units_of_key(opened, key), list[str]())
    if units is None:
        return "", None
    names = f": {join_names(units)}" if units else ""
    return f" The key now spends only in the units of its limits{names}.", units or None


def _limited_key(opened: Session, key: PublicKey, limited: set[bytes]) -> KeyRow | None:
    """Returns the key that has this key's limits: itself, or one that it has replaced.

    Nodes report a rotation chain only to its own keys, so this follows the rotations in the log.
    """
    client = opened.client
    rows = {each.key: each for each in client.keys(client.principal)}
    while key not in limited:
        if key not in rows:
            return None
        sequence = rows[key].registered_at
        record = fetch_posted(client, sequence, client.signer).record
        if not (isinstance(record, Key) and record.operation is KeyOperation.ROTATE):
            return None
        key = Envelope.parse(client.get_envelope(sequence).envelope).header.signer
    return rows.get(key)
