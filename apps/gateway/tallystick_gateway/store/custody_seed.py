"""The stored custody seed: see `customers/custody.py`. All functions block."""

from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Final

from tallystick.environment import MACHINE
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import CUSTODY_SEED

_ONLY_ROW: Final = {"name": "custody"}


@dataclass(frozen=True, slots=True)
class CustodySeed:
    """The seed from which new customers' OWNER keys are derived.

    Attributes:
        seed: Its 32 bytes.
        next_index: The first index that has not been used.
        is_exported: Whether the seller has a copy.
        is_replacing: Whether customers are still being moved to this seed.
    """

    seed: bytes = field(repr=False)
    next_index: int = 0
    is_exported: bool = False
    is_replacing: bool = False


def read(database: Database) -> CustodySeed | None:
    for row, seed in database.decrypted(CUSTODY_SEED, database.rows(CUSTODY_SEED)):
        return CustodySeed(seed, row["next_index"], row["is_exported"], row["is_replacing"])
    return None


def update(database: Database, convert: Callable[[CustodySeed], CustodySeed]) -> CustodySeed:
    """Atomically converts the stored seed, or else a random one, and returns the result."""
    with database.change() as change:
        new = convert(read(database) or CustodySeed(MACHINE.random_bytes(32)))
        sealed = database.cipher(change).encrypt(new.seed, _ONLY_ROW)
        database.put(change, CUSTODY_SEED, [_ONLY_ROW | asdict(new)], sealed=sealed)
    return new
