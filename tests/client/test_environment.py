"""The same `Environment` produces byte-identical output."""

from pathlib import Path
from random import Random

from tallystick import Environment, Signer, SigningKey, make_exchange_quote, make_quote
from tallystick.building.draft import Draft
from tallystick.keys.keyfile import existing_or_new
from tallystick_ledger.ids import AccountId, LedgerId, NameId, PrincipalId, UnitId
from tallystick_ledger.records import QuoteLine

NOW_NS = 1_700_000_000 * 10**9


def made(directory: Path) -> list[bytes]:
    """Returns everything that depends on the clock or on randomness."""
    chance = Random(7)
    environment = Environment(lambda: NOW_NS, chance.randbytes, chance.random)
    ledger_id, unit = LedgerId(bytes(32)), UnitId(bytes(16))
    whose, mine, theirs = PrincipalId(bytes(16)), AccountId(b"m" * 16), AccountId(b"t" * 16)
    key = existing_or_new(directory / "alice.key", "alice", environment.random_bytes).key
    lines = [QuoteLine(NameId(b"m" * 16), NameId(b"i" * 16), 3)]
    quote = make_quote(
        key, ledger_id, whose, unit, lines, cap=9, valid_for_s=60, environment=environment
    )
    exchange = make_exchange_quote(
        key, ledger_id, mine, theirs, 1, 2, cap=9, valid_for_s=60, environment=environment
    )
    draft = Draft(ledger_id, Signer(key, whose), 60, environment)
    return [key.public_key, quote.encode(), exchange.encode(), draft.envelope_id, draft.nonces(16)]


def test_same_environment_produces_identical_output(tmp_path: Path) -> None:
    one, other = made(tmp_path / "one"), made(tmp_path / "other")
    assert one == other
    assert len(set(one)) == len(one)


def test_the_default_randomness_gives_a_key() -> None:
    assert SigningKey(Environment().random_bytes(32))
