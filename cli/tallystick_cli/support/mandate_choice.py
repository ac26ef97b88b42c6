"""`--mandate auto`, which stands for the only active mandate between two parties."""

from collections.abc import Sequence
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import NO_ID, AccountId, MandateId
from tallystick_ledger.state_rows import MandateRow

AUTO: Final = "auto"


def choose_mandate(opened: Session, option: str, payer: AccountId) -> MandateId:
    """Returns the mandate that `--mandate` selects for a charge by the signer. "" selects none."""
    if option != AUTO:
        try:
            return MandateId(parse_id("mandate", option) if option else NO_ID)
        except InvalidArgument as error:
            error.advice += f" For the only active mandate, pass `{AUTO}`, in lowercase."
            raise
    payee, now_ns = opened.client.principal, opened.client.now_ns()
    active = [
        row
        for row in opened.client.mandates()
        if (row.payer_account, row.payee) == (payer, payee) and not row.is_over(now_ns)
    ]
    # If the signer owns the payer's account, the user has probably swapped the accounts or keys.
    if not active and any(row.account == payer for row in opened.own_accounts()):
        name = opened.book.account_name(payer)
        raise InvalidArgument(
            f"{name} is this key's own account, and has given it no mandate.",
            advice="Name the payer's account first and the payee's second, and use the payee's "
            "key. To pay from your own account, leave out --mandate.",
        )
    parties = f"from {opened.book.account_name(payer)} to {opened.book.principal_name(payee)}"
    return only_mandate(active, parties)


def only_mandate(active: Sequence[MandateRow], parties: str) -> MandateId:
    """Returns the ID of the only mandate. `parties` is a phrase such as "from A to B".

    Raises:
        InvalidArgument: There is none, or there are several, which the message lists.
    """
    if not active:
        raise InvalidArgument(
            f"There is no active mandate {parties}.",
            advice="The payer creates one with `tallystick mandate give`. `tallystick mandate list "
            "--all` shows yours.",
        )
    if len(active) > 1:
        lines = "".join(
            f"\n  {row.mandate.hex()}  account {row.payer_account.hex()}, given "
            f"{moment(row.created_at_ns)}, until {moment(row.expires_at_ns)}"
            for row in sorted(active, key=lambda row: row.created_at_ns)
        )
        raise InvalidArgument(
            f"There are {len(active)} active mandates {parties}:{lines}",
            advice="Pass the ID of one with --mandate, or end the others with `tallystick mandate "
            "end`. `tallystick mandate list` shows their caps.",
        )
    return active[0].mandate
