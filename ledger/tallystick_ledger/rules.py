"""The versions of the ledger's rules and the features that each one enables.

Each change has its own flag:

    Rules.of(1)                            the initial rules of a 0.1.0 ledger
    state.rules.keys_end_for_good          a branch in a rule, named after the change

A ledger starts with the version in its genesis. It upgrades with a block of the next version that
starts with an operator-approved UPGRADE (semantics.md, "Rules versions"). A released version is
never edited; changes go into a new one.
"""

from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Self

FIRST: Final = 1
# Objects that expired before the upgrade to this version keep their earlier behaviour.
THIRD: Final = 3
# From this version on, the state before a block decides whether the block may upgrade to it.
FOURTH: Final = 4
FIFTH: Final = 5
# The newest version that this release supports, and that of every new ledger.
NEWEST: Final = 5


def describe_unknown(version: int) -> str:
    """Returns why a program stops at a version above `NEWEST`."""
    return (
        f"the ledger uses rules version {version}, but this release knows only versions up to "
        f"{NEWEST}: install a newer release"
    )


@dataclass(frozen=True, slots=True)
class Rules:
    """The feature flags of one rules version.

    Attributes:
        version: The version number, as stored in the genesis, blocks and leaves.
        operators_agree: Operator actions take effect only with a quorum of operators.
        keys_end_for_good: A rotated key's successor inherits its expiry and revocation.
        returns_count: Limits count the refunds that METER keys make.
        claims_count: An account's limits count its payments of other accounts' claims.
        issuers_admit: Netting members need the issuer's approval, up to an amount.
        debts_stay_signed: No member pays more than its maximum debit when another defaults.
        disputes_hold_once: A rejected dispute cannot keep its amount out of netting again.
        grantees_return: A grantee can return a grant.
        sponsors_share: One sponsor's small grants cannot crowd out another's.
        suspension_keeps: A suspended account and its grants cannot pay the account's owner.
        waivers_count: Limits count the claims that METER keys waive.
        channels_need_keys: A channel whose key is revoked or expired cannot be topped up.
        netting_is_bounded: Netting per issuer and block, and delays by disputes, are limited.
        quotes_need_keys: A quote is valid only while its signing key is.
        keys_are_forgotten: Inactive keys are evicted for new ones and cannot be reused.
        caps_come_late: A late final CAPTURE is also allowed with overrun CAP, and for longer.
        limits_tell_holds: LIMIT_EXCEEDED reports whether closing holds may free up room.
        references_change: Operators can change the retention of idempotency keys.
        nodes_change: Operators can change the nodes, their quorum and the TLS authorities.
        mandates_hold: A payee can create holds under a mandate.
        holds_cross: A hold can have a cross-ledger destination, and a RELEASE a reason.
        issuers_are_bounded: Operators can set a unit's ceiling, and replace an issuer that agreed.
        signatures_are_revocable: WITHDRAW and revoking an OPERATE key take signatures back.
        grants_pay_ratio: A hold's grants pay their ratio of its charge, even if extended or late.
        expired_holds_close: A late CAPTURE or a RELEASE closes an expired hold.
        holds_are_taken: A payee can TAKE a hold, once.
        keys_are_renewed: KEY can postpone a key's expiry.
        limits_confine_keys: A key with limits spends only in their units.
        meters_are_dated: A METER can be priced at its time of use.
    """

    version: int
    operators_agree: bool
    keys_end_for_good: bool
    returns_count: bool
    claims_count: bool
    issuers_admit: bool
    debts_stay_signed: bool
    disputes_hold_once: bool
    grantees_return: bool
    sponsors_share: bool
    suspension_keeps: bool
    waivers_count: bool
    channels_need_keys: bool
    netting_is_bounded: bool
    quotes_need_keys: bool
    keys_are_forgotten: bool
    caps_come_late: bool
    limits_tell_holds: bool
    references_change: bool
    nodes_change: bool
    mandates_hold: bool
    holds_cross: bool
    issuers_are_bounded: bool
    signatures_are_revocable: bool
    grants_pay_ratio: bool
    expired_holds_close: bool
    holds_are_taken: bool
    keys_are_renewed: bool
    limits_confine_keys: bool
    meters_are_dated: bool

    @classmethod
    @lru_cache(NEWEST)  # decoding a record needs them
    def of(cls, version: int) -> Self:
        """Returns the feature flags of the given rules version."""
        second, third, fourth = version >= 2, version >= THIRD, version >= FOURTH
        fifth = version >= FIFTH
        return cls(version, *(second,) * 9, *(third,) * 12, *(fourth,) * 2, *(fifth,) * 6)
