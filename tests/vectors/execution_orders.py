"""The part of `execution.json` in which the ledger upgrades to newer rules."""

from typing import TYPE_CHECKING

from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import RESUME, SUSPEND, suspend, upgrade
from tests.vectors.fixed import key

from tallystick_ledger.records.upgrade import Approval

if TYPE_CHECKING:
    from tests.vectors.execution_story import Cast, Story


def change_over(story: "Story", cast: "Cast") -> None:
    """UPGRADE as the first record under the new rules, and again later."""
    approval = Approval.sign(cast.operator, story.ledger_id, 2)
    record = upgrade(2, [approval.encode()])
    story.rules_version = 2
    story.send("the ledger changes over to version 2", cast.operator, record)
    wrong = [raw.patched(record, at, b"\1") for at in (2, 8)]
    wrong += [upgrade(2, []), upgrade(1, [approval.encode()])]
    stop, resume = (suspend(operation, cast.alice_usd) for operation in (SUSPEND, RESUME))
    story.send("Alice's account is suspended", cast.operator, stop, stop)
    story.send("so that she cannot pay", cast.alice_key, cast.pay(1))
    story.send("until it may go on", cast.operator, resume)
    story.send("it has done so, and no wrong one counts", cast.operator, record, *wrong)
    (member,) = story.state.members
    unit = story.state.accounts[member.account].unit
    accounts = member.account, member.settlement_account
    story.send(
        "Dora, who nets the unit, has to admit herself by now",
        key("Dora"),
        raw.join(*accounts, 10),
        raw.credit_limit(unit, member.account, 9),
        raw.join(*accounts, 10),
        raw.join(*accounts, 9),
    )
