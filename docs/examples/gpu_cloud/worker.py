"""Charges the usage events on standard input, one JSON object a line."""

import json
import sys
from itertools import islice
from pathlib import Path

from tallystick import Client, InsufficientFunds, UsageEvent


def charge(client: Client, messages: list[dict]) -> list[Exception | None]:
    """Charges the messages, and returns each one's error, or None."""
    events = [
        UsageEvent(m["id"], f"{m['customer']}.usd", m["model"], m["usage"], m["ns"], tag=m["job"])
        for m in messages
    ]
    rows = client.payments.meter_many(events, "revenue").rows
    outcomes = list(zip(events, rows, strict=True))
    dry = {event.account for event, row in outcomes if isinstance(row.error, InsufficientFunds)}
    paid = list({event.account for event, row in outcomes if row.sequence})
    for name, account in zip(paid, client.accounts.get_many(paid), strict=True):
        if account.balance <= 0:
            dry.add(name)
    for name in sorted(dry):
        print("Stop the jobs of", name)
    return [row.error for row in rows]


if __name__ == "__main__":
    with Client.from_profile(key="billing") as client:
        while batch := [json.loads(line) for line in islice(sys.stdin, 5_000)]:
            for message, error in zip(batch, charge(client, batch), strict=True):
                if error:
                    path = Path("retry.jsonl" if error.retryable else "failed.jsonl")
                    with path.open("a") as file:
                        print(json.dumps(message | {"error": str(error)}), file=file)
            print("Handled", len(batch), flush=True)  # only now acknowledge the batch
