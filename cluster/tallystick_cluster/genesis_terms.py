"""The terms of a new ledger: all that its maker decides for good, beside its nodes."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_ledger import rules
from tallystick_ledger.genesis import Caps, Genesis, GenesisNode, reference_cap
from tallystick_ledger.ids import PublicKey

DEFAULT_ORIGIN: Final = "tallystick.local/cluster"
DEFAULT_LIFETIME_S: Final = 600
# A quarter and a week: a job of the month or the quarter that failed, or was half done, can be
# repeated with its old references when the next one is due.
DEFAULT_REFERENCE_DAYS: Final = 100
_NS_PER_S: Final = 1_000_000_000
DAY_NS: Final = 86_400 * _NS_PER_S


@dataclass(frozen=True, slots=True)
class Terms:
    """Facts of a genesis.

    Attributes:
        origin: The ledger's public name.
        operators: Operator keys, beside that of the ledger's maker.
        operator_quorum: How many operators must agree.
        rules_version: Rules that the ledger begins with.
        max_lifetime_s: Longest life of an envelope.
        reference_days: How long a UNIQUE reference is remembered.
    """

    origin: str = DEFAULT_ORIGIN
    operators: tuple[PublicKey, ...] = ()
    operator_quorum: int = 1
    rules_version: int = rules.NEWEST
    max_lifetime_s: int = DEFAULT_LIFETIME_S
    reference_days: int = DEFAULT_REFERENCE_DAYS

    def genesis(
        self, random_bytes: bytes, nodes: Sequence[GenesisNode], maker: PublicKey | None = None
    ) -> Genesis:
        """Makes the genesis of a ledger on these terms.

        Args:
            random_bytes: 32 bytes that make the ledger's id its own.
            nodes: Its nodes.
            maker: An operator beside those of the terms.

        Raises:
            LedgerError: No genesis has such facts.
        """
        window_ns = self.reference_days * DAY_NS
        return Genesis(
            random_bytes=random_bytes,
            origin=self.origin,
            operators=self.operators if maker is None else (maker, *self.operators),
            nodes=nodes,
            operator_quorum=self.operator_quorum,
            max_lifetime_ns=self.max_lifetime_s * _NS_PER_S,
            reference_window_ns=window_ns,
            caps=Caps(references=reference_cap(window_ns)),
            rules_version=self.rules_version,
        )
