"""Pays until SIGTERM, and prints a line for each payment. Any failed call ends it with an error.

Usage: payer.py PROFILE OPERATOR_KEY
"""

import os
import signal
import sys
import threading
from pathlib import Path

from tallystick import Client, Signer, SigningKey

PAUSE_S = 0.05


def main(profile: str, operator_key: str) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    with Client.from_profile(profile, key=operator_key) as client:
        key = SigningKey(os.urandom(32))
        owner = Signer(key, client.principals.register(key, deadline_s=60).id)
        symbol = Path(profile).name.upper()
        unit = client.units.create(symbol, exponent=0, issuer=owner.principal).id
        mine, theirs = [client.accounts.open(unit, signer=owner).id for _ in range(2)]
        client.units.issue(unit, mine, 1_000_000, signer=owner)
        count = 0
        while not stop.wait(PAUSE_S):
            client.payments.transfer(mine, theirs, 1, signer=owner, deadline_s=60)
            count += 1
            print("paid", flush=True)
        assert client.accounts.balance(theirs, signer=owner) == count


if __name__ == "__main__":
    main(*sys.argv[1:])
