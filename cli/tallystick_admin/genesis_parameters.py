"""The configurable parameters of a new ledger's genesis."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_ledger import rules
from tallystick_ledger.genesis import Caps, Genesis, GenesisNode, reference_cap
from tallystick_ledger.ids import NS_PER_S, PublicKey

DEFAULT_ORIGIN: Final = "tallystick.local/cluster"
DEFAULT_LIFETIME_S: Final = 600
# A quarter plus a week, so that a failed or partial monthly or quarterly job can be retried with
# the same idempotency keys until the next run.
DEFAULT_REFERENCE_DAYS: Final = 100
DEFAULT_HOLD_RETENTION_S: Final = 3_600
# A capture that is retried for an envelope's default lifetime must still find its hold.
MIN_HOLD_RETENTION_S: Final = 600
# Every node keeps this much of its calls in memory.
MAX_HOLD_RETENTION_S: Final = 7 * 86_400
DAY_NS: Final = 86_400 * NS_PER_S


@dataclass(frozen=True, slots=True)
class GenesisParameters:
    """The parameters chosen for a new ledger's genesis.

    Attributes:
        origin: The ledger's public name.
        operators: Operator keys in addition to the creator's.
        operator_quorum: The number of operators that must sign a proposal.
        rules_version: The initial rules version. Only tests choose an older one.
        max_lifetime_s: The maximum validity of an envelope.
        reference_days: How long idempotency keys are remembered.
        hold_retention_s: How long finished holds stay in the state.
    """

    origin: str = DEFAULT_ORIGIN
    operators: tuple[PublicKey, ...] = ()
    operator_quorum: int = 1
    rules_version: int = rules.NEWEST
    max_lifetime_s: int = DEFAULT_LIFETIME_S
    reference_days: int = DEFAULT_REFERENCE_DAYS
    hold_retention_s: int = DEFAULT_HOLD_RETENTION_S

    def genesis(
        self, random_bytes: bytes, nodes: Sequence[GenesisNode], maker: PublicKey | None = None
    ) -> Genesis:
        """Builds the genesis for `nodes`. If given, `maker` is the first operator.

        `random_bytes` is 32 bytes that make the ledger ID unique.

        Raises:
            LedgerError: The parameters are invalid.
        """
        window_ns = self.reference_days * DAY_NS
        return Genesis(
            random_bytes=random_bytes,
            origin=self.origin,
            operators=self.operators if maker is None else (maker, *self.operators),
            nodes=nodes,
            operator_quorum=self.operator_quorum,
            max_lifetime_ns=self.max_lifetime_s * NS_PER_S,
            reference_window_ns=window_ns,
            hold_retention_ns=self.hold_retention_s * NS_PER_S,
            caps=Caps(references=reference_cap(window_ns)),
            rules_version=self.rules_version,
        )
