"""Versions of the rules: what a later one changes, each change under a name of its own.

    Rules.of(1)                            the rules that a ledger of 0.1.0 began with
    state.rules.keys_end_for_good          a branch in a rule, named after what it changes

A ledger begins with the version in its genesis. A block of the next version changes it over; it
begins with an UPGRADE that the operators have approved (semantics.md, "Rules versions").
Whatever a released version has decided stays: a version is never edited, only followed by another.
"""

from dataclasses import dataclass
from typing import Final, Self

FIRST: Final = 1
# What ended before a ledger changed over to it stays as it was.
THIRD: Final = 3
# What new ledgers begin with.
NEWEST: Final = 3


@dataclass(frozen=True, slots=True)
class Rules:
    """One version of the rules.

    Attributes:
        version: Its number, which stands in genesis, blocks and leaves.
        operators_agree: What operators decide about the ledger waits for the operators' quorum.
        keys_end_for_good: A key that replaces another ends with it, and goes when it is revoked.
        returns_count: Limits count what METER keys give back.
        claims_count: Limits of an account count what it pays of another account's claims.
        issuers_admit: Members of a deferred unit need the issuer's consent, up to an amount.
        debts_stay_signed: No member pays more than its maximum debit when another one fails.
        disputes_hold_once: A rejected dispute does not keep its amount out of netting again.
        grantees_return: A grantee can give a grant back.
        sponsors_share: No sponsor's small grants keep those of another from paying.
        suspension_keeps: A suspended account pays nothing to its owner, nor do grants from it.
        waivers_count: Limits count the claims that METER keys waive.
        channels_need_keys: A channel takes no more money when its key is revoked or over.
        netting_is_bounded: An issuer nets only so much in a block, and few disputes of an account
            delay it.
        quotes_need_keys: A quote ends with the key that has signed it.
        keys_are_forgotten: Keys that ended make room for new ones, and never come back.
        caps_come_late: A last CAPTURE can be late with overrun CAP, too, and for longer.
        limits_tell_holds: A limit that refuses tells whether holds may make room again.
        references_change: Operators can change for how long references are remembered.
        nodes_change: Operators can change nodes, their own quorum, and TLS authorities.
        mandates_hold: A payee can put money on hold under a mandate.
        holds_cross: A hold can name an account on another ledger, and a RELEASE a reason.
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

    @classmethod
    def of(cls, version: int) -> Self:
        """Returns a version from FIRST to NEWEST."""
        second, third = version >= 2, version >= 3
        return cls(version, *(second,) * 9, *(third,) * 12)
