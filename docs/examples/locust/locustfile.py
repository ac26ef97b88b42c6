"""A Locust test to copy and change. Run it with: locust -H PROFILE

The profile's key must be an operator's. Each user gets two accounts in a unit of the test's own.
Locust runs on gevent, so use the blocking `Client`.
"""

import secrets
from functools import cache

from locust import User, events, task
from locust.env import Environment

from tallystick import Client, Signer, SigningKey, UnitId


@cache
def connect(profile: str) -> tuple[Client, UnitId]:
    """Registers a principal and a unit for this process, and returns the principal's client."""
    key, symbol = SigningKey(secrets.token_bytes(32)), f"L{secrets.token_hex(4).upper()}"
    with Client.from_profile(profile) as operator:
        principal = operator.principals.register(key).id
        unit = operator.units.create(symbol, 0, principal).id
    return Client.from_profile(profile, key=Signer(key, principal)), unit


@events.test_start.add_listener
def connect_once(environment: Environment, **_: object) -> None:
    connect(environment.host)


class Customer(User):
    def on_start(self) -> None:
        self.ledger, unit = connect(self.environment.host)
        self.payer, self.payee = (each.id for each in self.ledger.accounts.open_many(unit, 2))
        self.ledger.units.issue(unit, self.payer, 10**15)

    @task(3)
    def call(self) -> None:
        with events.request.measure("sdk", "reserve and capture"):
            hold = self.ledger.holds.reserve(self.payer, self.payee, 500, payee=self.ledger.signer)
            hold.capture(120, final=True)

    @task
    def balance(self) -> None:
        with events.request.measure("sdk", "balance"):
            self.ledger.accounts.balance(self.payer)
