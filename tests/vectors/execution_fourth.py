"""The scenario in `execution_fourth.json`: a ledger goes from rules version 2 to 4, and uses it."""

from dataclasses import replace
from typing import Final

from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import (
    ALLOW,
    CONSENT,
    RETRACT,
    approved_upgrade,
    ceiling,
    issuer,
    quorum,
    succession,
    withdraw,
)
from tests.vectors import execution_story
from tests.vectors.execution_story import Cast, Story
from tests.vectors.fixed import Json, key

from tallystick_ledger.genesis import Caps

FOUNDER, FIRST, SECOND, SPARE = map(key, ("a founder", "first", "second", "spare"))
GENESIS: Final = replace(
    execution_story.GENESIS,
    origin="example.org/fourth",
    rules_version=2,
    operators=[*execution_story.GENESIS.operators, FOUNDER.public_key],
    operator_quorum=1,
    caps=Caps(),
)


def _key_record(story: Story, operation: int, subject, founder) -> bytes:
    principal = story.state.keys[founder.public_key].principal
    scope = raw.OPERATE if operation == raw.ADD else 0
    return story.key_record(operation, subject, principal, scope=scope)


def upgrades(story: Story, cast: Cast) -> None:
    owners = (FIRST, cast.operator), (SECOND, FOUNDER), (SPARE, FOUNDER)
    story.send("new operator keys", FOUNDER, *(_key_record(story, raw.ADD, *x) for x in owners))
    revoked = (_key_record(story, raw.REVOKE, x, x) for x in (cast.operator, FOUNDER))
    story.send("replace the genesis keys", FIRST, *revoked)
    new_kinds = ceiling(cast.usd, 0, 0), issuer(cast.usd, cast.bank, cast.bob), withdraw(1)
    for note, story.rules_version, version, approver in (
        ("a founder moves only the headers to version 3", 3, 3, FOUNDER),
        ("so version 4 is not next", 3, 4, FIRST),
        ("version 3 takes effect", 3, 3, FIRST),
        ("a founder cannot approve version 4", 3, 4, FOUNDER),
        ("an operator in office can", 4, 4, FIRST),
        ("but only once", 4, 4, FIRST),
    ):
        record = approved_upgrade(story.ledger_id, version, approver)
        story.send(note, FIRST, record, *new_kinds, succession(0, cast.usd))


def ceilings(story: Story, cast: Cast) -> None:
    usd, bank = cast.usd, cast.bank_key
    own, *empty = story.send("the bank's accounts", bank, *[raw.open_account(usd)] * 3)
    story.send(
        "limits that add up to 2^128", bank, *(raw.credit_limit(usd, x, 2**127) for x in empty)
    )
    bound = story.state.accounts[usd].debits_posted + 100
    story.send("a ceiling, and the same again", FIRST, *(ceiling(usd, bound, x) for x in (1, 1, 2)))
    closing = (raw.account(raw.CLOSE, account_id=each) for each in empty)
    issue = raw.issue(usd, own, 60)
    story.send("only open accounts count", bank, issue, *closing, issue)
    story.send("credit fills the rest", bank, *(raw.credit_limit(usd, own, x) for x in (41, 40)))
    story.send("burning makes room", bank, raw.burn(usd, own, 60), raw.issue(usd, own, 61), issue)
    story.send("an emergency stop", FIRST, ceiling(usd, 0, 2))
    story.send(
        "refuses only increases", bank, *(raw.credit_limit(usd, own, x) for x in (40, 9, 10))
    )


def replacement(story: Story, cast: Cast) -> None:
    usd = cast.usd
    allow, consent, retract = (succession(each, usd) for each in (ALLOW, CONSENT, RETRACT))
    record = issuer(usd, cast.bank, cast.bob)
    story.send("Bob is too early", cast.bob_key, allow, consent, retract)
    limit = raw.limit(raw.OF_ACCOUNT, raw.TOTAL, usd + raw.ZERO_ID, usd, 1)
    story.send("the bank agrees, and leaves a limit", cast.bank_key, allow, allow, consent, limit)
    story.send("nobody has consented", FIRST, record)
    for successor in (cast.alice_key, cast.bob_key):
        story.send("a successor consents", successor, consent, consent, retract, consent)
    story.send("a replacement is rolled back", FIRST, record, record, atomic=True)
    story.send("Bob becomes the issuer", FIRST, record, issuer(usd, cast.bank, cast.alice))
    for signer in (cast.bank_key, cast.bob_key):
        story.send("and inherits the ceiling", signer, raw.issue(usd, cast.alice_usd, 1), retract)


def signatures(story: Story, _: Cast) -> None:
    story.send("two must sign", FIRST, quorum(2))
    record = withdraw(story.state.next_sequence_number)
    story.send("a stolen key makes two proposals", SECOND, quorum(2), quorum(1))
    for signer in (FIRST, SPARE):
        story.send("only its operator withdraws one", signer, record)
    for signer in (FIRST, SPARE):
        story.send("its revocation", signer, _key_record(story, raw.REVOKE, SECOND, FOUNDER))
    story.send("has voided the other", FIRST, quorum(1))


def render() -> Json:
    """Returns the content of the file."""
    story = Story(GENESIS)
    cast = Cast(story)
    for chapter in (upgrades, ceilings, replacement, signatures):
        chapter(story, cast)
    return story.content()
