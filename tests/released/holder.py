"""A payer with the last release's SDK, which pays for one call with a hold of its own.

    python holder.py CLUSTER PAYEE_ACCOUNT

It places a hold as that release's example does, prints its ID, and keeps it renewed until a line
arrives on its standard input. After a second line, it reads the hold. Each step prints `ok`, or the
class and message of its error.
"""

import sys

import tallystick as ts

MAXIMUM = 10_000_000
LIFE_S = 12


def keep_hold(ledger: ts.Client, payee: str) -> None:
    terms = ledger.cards.current("shop", "m").terms("m")
    with ledger.holds.reserve("own.usd", payee, MAXIMUM, terms=terms, expires_in_s=LIFE_S) as hold:
        print(hold.id.hex(), flush=True)
        input()
        report(lambda: ledger.holds.get([hold.id]))
        input()


def report(step) -> None:
    try:
        step()
    except ts.TallystickError as error:
        print(type(error).__name__, " ".join(str(error).split()), flush=True)
    else:
        print("ok", flush=True)


if __name__ == "__main__":
    with ts.Client.from_profile(sys.argv[1], key="own") as client:
        report(lambda: keep_hold(client, sys.argv[2]))
