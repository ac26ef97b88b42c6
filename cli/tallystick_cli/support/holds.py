"""Looks up holds for the commands that act on them."""

from typing import Annotated

import typer

from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Owns, Session, party_matcher
from tallystick_ledger import records
from tallystick_ledger.ids import HoldId
from tallystick_ledger.state_rows import DestinationRow, HoldRow

HoldArgument = Annotated[str, typer.Argument(help="Hold ID, as printed by `tallystick reserve`.")]


def parse_hold_id(text: str) -> HoldId:
    return HoldId(parse_id("hold", text))


def fetch_hold(opened: Session, hold: HoldId) -> HoldRow:
    (row,) = opened.client.holds.get([hold])
    if row is None:
        raise CommandFailed(
            f"Hold {hold.hex()} not found, or not visible to this key.",
            advice="Check the ID and -k. Closed holds are eventually pruned.",
        )
    return row


def refetch_hold(opened: Session, hold: HoldId) -> HoldRow | None:
    """Re-reads a hold after a write. Returns None if the read fails."""
    return try_read(lambda: opened.client.holds.get([hold])[0], None)


def read_destinations(opened: Session, rows: list[HoldRow]) -> dict[HoldId, records.Destination]:
    """Returns the destination of each given hold that funds a cross-ledger payment."""
    flat = [row.hold for row in rows if row.mode is records.ReserveMode.FLAT]
    found = try_read(lambda: opened.client.rows.get(DestinationRow, flat), ())
    return {row.hold: row.destination for row in found if row is not None}


def hold_party_matcher(hold: HoldId, *, of_payer: bool) -> Owns:
    return party_matcher(
        lambda opened, signer: opened.client.holds.get([hold], signer=signer)[0], of_payer=of_payer
    )
