"""The record kinds that operators and nodes sign."""

from tests.ageing.ledger import Ledger

from tallystick import PrincipalType, Scope
from tallystick_ledger import rules
from tallystick_ledger.records import Authority, AuthorityOperation, Quorum


def upgrade_rules(ledger: Ledger, last: int = rules.NEWEST) -> None:
    for version in range(ledger.client.rules().version + 1, last + 1):
        ledger.client.rules.upgrade(version, [ledger.client.rules.approve(version)])


def set_up(ledger: Ledger) -> None:
    """Upgrades the rules, and adds a second operator."""
    upgrade_rules(ledger)
    ledger.register("deputy", PrincipalType.OPERATOR)


def burst(ledger: Ledger) -> None:
    client, deputy = ledger.client, ledger.keys["deputy"]
    client.accounts.suspend("buyer.EUR", "inquiry", signer=deputy)
    client.accounts.resume("buyer.EUR", "inquiry", signer=deputy)
    client.rules.remember_references(ledger.rng.randrange(30, 120), signer=deputy)
    client.send(Quorum(2))
    client.accounts.suspend("seller.EUR", "a proposal that expires")
    client.orders.withdraw(client.send(Quorum(2)).sequence)
    client.send(Quorum(1))
    client.orders.sign(client.orders()[-1], signer=deputy)
    ledger.keys["deputy"] = successor = ledger.add_key("deputy", Scope.OPERATE)
    client.keys.revoke(deputy.public_key, signer=successor)
    _replace_issuer(ledger)


def _replace_issuer(ledger: Ledger) -> None:
    """Changes a ceiling, and lets another principal issue the unit for a moment."""
    units, bank = ledger.client.units, ledger.keys["treasury"]
    units.set_ceiling("EUR", 2**100 + ledger.rng.randrange(2**64))
    units.allow_replacement("EUR", signer=bank)
    for successor in (ledger.keys["seller"], bank):
        units.consent("EUR", signer=successor)
        units.replace_issuer("EUR", successor.principal)


def change_authority(ledger: Ledger) -> None:
    """Approves a CA for a moment."""
    certificate_hash = ledger.rng.randbytes(32)
    for operation in (AuthorityOperation.ADD, AuthorityOperation.END):
        ledger.client.send(Authority(operation, certificate_hash))
