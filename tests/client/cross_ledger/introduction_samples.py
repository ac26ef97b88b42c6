"""Three ledgers, and a payee's introduction on any of them."""

from dataclasses import replace

from tests.ledger.governance.membership_history import genesis_of

from tallystick import Introduction, SigningKey
from tallystick.cross_ledger.introductions import make_introduction

KEY = SigningKey(b"k" * 32)
HERE, THERE, THIRD = (replace(genesis_of(), origin=f"a.org/{x}") for x in ("south", "north", "z"))
URL = "https://agent.example"


def made(ledger=THERE, account=b"a" * 16, key=KEY, exponent=2, **more) -> Introduction:
    return make_introduction(key, ledger, account, b"u" * 16, "CNY", exponent, name="shop", **more)
