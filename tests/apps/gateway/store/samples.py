"""A payer and a route to store."""

from tallystick import AccountId, PrincipalId, Signer, SigningKey
from tallystick_gateway import Payer

ACCOUNT, PRINCIPAL, KEY = AccountId(b"a" * 16), PrincipalId(b"p" * 16), SigningKey(b"seed" * 8)
PAYER = Payer(ACCOUNT, PRINCIPAL, Signer(KEY, PRINCIPAL, "ann"))
ROUTE = {"upstream": "http://127.0.0.1:1/v1", "max_output": 9}
