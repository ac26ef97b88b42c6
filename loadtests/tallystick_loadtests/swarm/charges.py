"""Checks the ledger's charges against what a gateway told the Locust users.

gateway_locustfile.py runs this module in a subprocess, because gevent's patches break the SDK's
threads. Before the run, it prints the next sequence number. Afterwards it gets that number, and
the calls as JSON on standard input.
"""

import json
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import AccountId, Client
from tallystick.errors import TallystickError
from tallystick.statements._charges import billed
from tallystick_ledger.records import Capture, Extend, Reserve
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import AccountRow
from tallystick_loadtests.errors import InvalidRunError, WrongMoneyError
from tallystick_loadtests.work_directory import exit_on_error

# A gateway may end a response before its charge is committed.
SETTLE_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.2


@dataclass(slots=True)
class ObservedCalls:
    """What the users saw of their calls.

    Attributes:
        costs: The reported cost for each hold ID, or None if the response broke off before it.
        unanswered: The number of calls without any response, each of which may have been charged.
    """

    costs: dict[str, str | None] = field(default_factory=dict)
    unanswered: int = 0


def differences(
    reported: Mapping[str, int | None], unanswered: int, charged: Mapping[str, int]
) -> Iterator[str]:
    """Yields each way in which the amounts charged per hold contradict the reported costs."""
    for hold, cost in reported.items():
        if cost is not None and cost != charged.get(hold, 0):
            yield f"hold {hold} was charged {charged.get(hold, 0)} minor units, but cost {cost}"
    if len(others := charged.keys() - reported.keys()) > unanswered:
        yield f"{len(others):,} charges belong to no call of this run, such as hold {min(others)}"


def begin(client: Client, account: str) -> int:
    """Returns the next sequence number, or raises an error if `check` could not work later."""
    row = _row(client, account)
    held = _on_hold(client, account)
    amount = client.write_amount(held, row.unit)  # the unit must be in the address book
    if held:
        raise InvalidRunError(f"{account} has {amount} on hold: use an otherwise idle account")
    return client.status(linearizable=True).next_sequence


def check(client: Client, account: str, since: int, calls: ObservedCalls) -> str:
    """Compares an account's charges from sequence number `since` on, and returns a summary.

    Raises:
        WrongMoneyError: A charge differs from the reported cost, or money is still on hold.
    """
    until_s = time.monotonic() + SETTLE_TIMEOUT_S
    while (held := _on_hold(client, account)) and time.monotonic() < until_s:
        time.sleep(_POLL_S)
    row = _row(client, account)
    charged, paid = _read_charges(client, row.account, since)
    reported = {
        hold: None if cost is None else client.read_amount(cost)
        for hold, cost in calls.costs.items()
    }
    wrong = list(differences(reported, calls.unanswered, charged))
    if held:
        wrong.append(f"{held:,} minor units are still on hold")
    if wrong:
        raise WrongMoneyError(f"the money is wrong in {len(wrong):,} places: {wrong[0]}")
    known = sum(cost is not None for cost in reported.values())
    if not known:
        raise InvalidRunError("no call was completed")
    summary = (
        f"all {known:,} completed calls were charged what the gateway reported, and nothing is on "
        f"hold. The run cost {client.write_amount(charged.total(), row.unit)}"
    )
    if from_grants := charged.total() - paid:
        summary += f", of which grants paid {client.write_amount(from_grants, row.unit)}"
    return summary


def _read_charges(client: Client, account: AccountId, since: int) -> tuple[Counter[str], int]:
    """Returns each hold's charge including grants, and the total that the account itself paid.

    A payer's history omits the shares of grants, and ended holds are pruned during a long run. So a
    charge is derived from the hold's records.
    """
    held, prices, paid = Counter[bytes](), Counter[bytes](), Counter[bytes]()
    for entry in takewhile(lambda each: each.sequence >= since, client.history(account)):
        match record := entry.record if entry.ok else None:
            case Reserve():
                held[entry.made] += record.maximum
            case Extend():
                held[record.hold] += record.additional
            case Capture():
                prices[record.hold] = max(prices[record.hold], record.amount)
        for effect in entry.effects:
            if effect.cause is Cause.CAPTURE and effect.debit_account == account:
                paid[effect.origin] += effect.amount
    charged = {hold.hex(): max(own, billed(prices[hold], held[hold])) for hold, own in paid.items()}
    return Counter(charged), paid.total()


def _on_hold(client: Client, account: str) -> int:
    """Returns the amount on hold. The account's row lacks the shares of grants."""
    row = _row(client, account)
    holds = (x for x in client.holds.list_open(row.account) if x.payer_account == row.account)
    return max(row.debits_pending, sum(each.rest for each in holds))


def _row(client: Client, account: str) -> AccountRow:
    row = client.accounts.get(account)
    if row is None:
        raise InvalidRunError(f"account {account} not found, or not visible to this key")
    return row


def main(
    account: str,
    profile: Annotated[Path | None, typer.Option()] = None,
    key: Annotated[Path | None, typer.Option()] = None,
    since: int = 0,
) -> None:
    with exit_on_error("locust"):
        try:
            with Client.from_profile(profile, key=key) as client:
                if since:
                    summary = check(client, account, since, ObservedCalls(**json.load(sys.stdin)))
                    typer.echo(f"locust: {summary}", err=True)
                else:
                    typer.echo(begin(client, account))
        except TallystickError as error:
            raise InvalidRunError(f"failed to check the charges of {account}: {error}") from error


if __name__ == "__main__":
    typer.run(main)
