"""Says who can restore a backup, whose loss would prevent that, and what a plan risks."""

from collections.abc import Collection, Iterator
from itertools import combinations
from typing import Final

from tallystick_admin.backup.restore.advice import alternatives
from tallystick_admin.backup.restore.plan import (
    Facts,
    Plan,
    Stage,
    may_be_absent,
    may_have_forked,
    rival_majority,
)
from tallystick_cli.support.formatting import counted, moment, name_nodes
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.records import NodeRole
from tallystick_ledger.state_rows import NodeRow

Lines = list[tuple[str, str]]

FORK_WARNING: Final = (
    "If the ledger of that plan has run, this restore loses its payments, and is a fork for its "
    "clients"
)


def describe_plan(plan: Plan, *, is_brief: bool = False) -> tuple[dict[str, object], Lines]:
    """Returns a report's JSON fields and lines.

    `is_brief` leaves out the lines about who could restore the backup, and how else.
    """
    data, lines = _describe_parties(plan, is_brief=is_brief)
    warnings = [*_risks(plan)]
    data["plan"] = {
        "stage": plan.stage.name.lower(),
        "participants": sorted(plan.nodes.participants),
        "absent": sorted(plan.nodes.absent),
        "signers": sorted(each.hex() for each in plan.signers),
        "missing_operators": plan.missing_operators,
        "missing_voters": plan.missing_voters,
        "created": sorted(plan.created),
        "warnings": warnings,
    }
    if plan.decision:
        decided_at = moment(Restoration.parse(plan.decision.text).time_ns)
        lines.append(("decided at", f"{decided_at}, which must be after the nodes stopped"))
        lines.append(("take part", name_nodes(plan.nodes.participants)))
        lines += [("absent", name_nodes(plan.nodes.absent))] if plan.nodes.absent else []
        lines += [("note", each) for each in alternatives(plan, is_brief=is_brief)]
    return data, lines + [("warning", each) for each in warnings]


def describe_later_end(plan: Plan) -> str:
    """Returns the loss that only the plan's signers know of, or "" if there is none."""
    if plan.later_end is None or plan.later_end == plan.facts.proved_end:
        return ""
    first, last = plan.facts.end.last_sequence + 1, plan.later_end.last_sequence
    return f"at least records {first:,} to {last:,}, according to a signer of RESTORED"


def describe_replacement(old: Plan, new: Plan) -> str:
    """Returns what it means that a signature has replaced another plan, or ""."""
    facts, kept = old.facts, [each.text for each in new.decisions]
    if not facts.decisions or (replaced := facts.decisions[-1]).text == kept[-1]:
        return ""
    text = "the earlier plan. Tell its signers, and stop and move aside any node created from it"
    if replaced.text not in kept and may_have_forked(replaced, facts.genesis, facts.end.size):
        return f"{text}. {FORK_WARNING}"
    return "" if old.stage in {Stage.NO_PLAN, Stage.CREATED} else text


def _describe_parties(plan: Plan, *, is_brief: bool) -> tuple[dict[str, object], Lines]:
    facts, present = plan.facts, plan.facts.present
    operators = {
        principal.hex(): [key.hex() for key in keys]
        for principal, keys in present.keys_by_operator.items()
    }
    members = facts.membership.members
    count, among = _sufficient_nodes(facts)
    needed = [each for each in members if not may_be_absent(facts, {each})]
    data: dict[str, object] = {
        "operators": operators,
        "operator_quorum": present.quorum,
        "voters": sorted(present.voters),
        "voter_quorum": present.majority,
        "sufficient_nodes": {"count": count, "among": sorted(among)},
        "indispensable_nodes": needed,
    }
    who = f"{present.quorum} of {counted(len(operators), 'operator')}, with the key backups of "
    who += f"{count} of the nodes {', '.join(map(str, sorted(among)))}"
    if count < len(members):
        who += f". Of {name_nodes(members)}, name each that does not take part with --absent"
    lines = [] if is_brief else [("can restore", who), ("limit", _fatal_losses(facts, needed))]
    for principal, keys in operators.items():
        lines.append(("operator", f"{principal}, with the key {' or '.join(keys)}"))
    return data, lines


def _sufficient_nodes(facts: Facts) -> tuple[int, Collection[int]]:
    """Returns a number and some nodes, such that any that many of them can take part alone."""
    members, voters = facts.membership.members.keys(), facts.membership.voters
    for count in range(facts.membership.majority, len(voters) + 1):
        if all(may_be_absent(facts, members - {*each}) for each in combinations(voters, count)):
            return count, voters
    return len(members), members


def _fatal_losses(facts: Facts, indispensable: Collection[int]) -> str:
    present = facts.present
    operators = len(present.keys_by_operator) - present.quorum + 1
    losses = [f"the keys of any {operators} operators" if operators > 1 else "any operator's keys"]
    if indispensable:
        losses.append(f"the key backup of node {' or '.join(map(str, indispensable))}")
    if (voters := len(present.voters) - present.majority + 1) > 1:
        losses.append(f"the key backups of any {voters} of {name_nodes(present.voters)}")
    return f"no restore is possible after the loss of {', or of '.join(losses)}"


def _risks(plan: Plan) -> Iterator[str]:
    facts, nodes = plan.facts, plan.nodes
    if facts.later_memberships:
        yield (
            "This backup is from before the last change of providers. A restore undoes that "
            "change, and revives the keys that were revoked since. Back up again if you can."
        )
    if later := rival_majority(facts, nodes):
        others = name_nodes(later.voters - nodes.participants)
        yield f"A later majority could continue the old ledger. Make sure to stop {others}."
    if not nodes.absent:
        return
    yield (
        f"It cannot be excluded that an absent node has records after {facts.end.last_sequence:,}, "
        "or that the membership changed after this backup. Absent nodes and later members could "
        "then be a majority that continues the old ledger. Ask the other providers for a newer "
        "members file, and pass it with --members. Never start an old node directory again."
    )
    rows = map(NodeRow.decode, NodeRow.split(facts.membership.rows))
    wanted = {row.raft_id for row in rows if row.wish is NodeRole.VOTER}
    if 2 * len(outsiders := wanted - nodes.participants) > len(wanted):
        yield (
            f"The operators had approved {name_nodes(wanted)} as the voters. If that took effect "
            f"after the backup, {name_nodes(outsiders)} can continue the old ledger."
        )
