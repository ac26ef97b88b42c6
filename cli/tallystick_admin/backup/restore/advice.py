"""Puts a restore plan into words: who must do what next, and why a step is refused."""

import shlex
from collections.abc import Collection, Iterator
from itertools import count
from pathlib import Path
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick_admin.backup.archive.used_decisions import RESTORED_NODES_FILE
from tallystick_admin.backup.restore.plan import (
    End,
    Facts,
    Plan,
    Stage,
    may_be_absent,
    rival_majority,
)
from tallystick_admin.file_names import OPERATOR_KEY_FILE
from tallystick_cli.support.formatting import counted, name_nodes
from tallystick_cli.support.operators.group import describe_removal_commands
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.governance.restore_terms import NodeList
from tallystick_node.object_store.storage import NoConditionalWritesError

_WITH_FILE: Final = "on this backup or on a copy with this RESTORED file"


def _decide_command(location: str, absent: Collection[int] = (), *, replaces: bool = False) -> str:
    words = ["tallystick", "restore", location, "--decide", "-k", OPERATOR_KEY_FILE]
    for raft_id in sorted(absent):
        words += ["--absent", str(raft_id)]
    return shlex.join([*words, "--replace"] if replaces else words)


def _create_commands(plan: Plan, raft_ids: Collection[int]) -> str:
    location = shlex.quote(plan.facts.location)
    return ", ".join(f"`tallystick restore {location} node-{each}`" for each in sorted(raft_ids))


def _describe_missing(plan: Plan) -> str:
    needed = [counted(plan.missing_operators, "more operator")] if plan.missing_operators else []
    if plan.missing_voters:
        voters = ", ".join(map(str, sorted(_can_attest(plan))))
        needed.append(f"{counted(plan.missing_voters, 'more node')} (of {voters})")
    return f"The restore decision needs {' and '.join(needed)}"


def _can_attest(plan: Plan) -> frozenset[int]:
    return plan.facts.membership.voters - plan.nodes.absent - plan.attested


def summary(plan: Plan, cluster: Path | None = None) -> str:
    """Returns how far a plan has come, and who must do what next. See `next_step`."""
    if plan.decision is None:
        return f"Nothing was restored. {next_step(plan)}"
    if plan.stage in {Stage.SIGNING, Stage.ATTESTING}:
        return f"{_describe_missing(plan)}. {next_step(plan)}"
    last = plan.facts.end.last_sequence
    step = next_step(plan, cluster)
    return f"Restore approved: the ledger continues after record {last:,}. {step}"


def after_signing(found: Plan, signed: Plan, cluster: Path | None = None) -> str:
    """Like `summary`, but tells a late signer that the plan was approved before."""
    if found.stage is Stage.CREATING and found.decisions[-1].text == signed.decisions[-1].text:
        return (
            f"The restore is already approved. {next_step(signed, cluster)} "
            f"{_restore_again(signed)}"
        )
    return summary(signed, cluster)


def next_step(plan: Plan, cluster: Path | None = None) -> str:
    """Returns who must do what next. `cluster` is the directory of a local cluster, if any."""
    decide = _decide_command(plan.facts.location, plan.nodes.absent)
    match plan.stage:
        case Stage.NO_PLAN:
            return f"To begin a restore, an operator runs `{decide}`."
        case Stage.OTHER_END:
            return " ".join(_other_end(plan.facts, ()))
        case Stage.SIGNING:
            return f"The next operator runs `{decide}` with its own key, {_WITH_FILE}."
        case Stage.ATTESTING:
            return (
                f"Another node's owner runs its command, {_WITH_FILE}: "
                f"{_create_commands(plan, _can_attest(plan))}. Then create the other nodes with "
                "the file that results."
            )
        case Stage.CREATING:
            return _create_nodes(plan, cluster)
        case Stage.CREATED:
            return _start(plan)


def _create_nodes(plan: Plan, cluster: Path | None) -> str:
    if cluster is not None:
        nodes = (str(cluster / f"node-{each}") for each in sorted(plan.uncreated))
        command = shlex.join(["tallystick", "restore", plan.facts.location, *nodes])
        return f"To create the nodes, run `{command}`."
    step = (
        f"Unless that was done elsewhere, each owner creates its node, {_WITH_FILE}: "
        f"{_create_commands(plan, plan.uncreated)}."
    )
    return f"{step} {_start(plan)}" if plan.created else step


def _start(plan: Plan) -> str:
    return f"To start the ledger, run {name_nodes(plan.nodes.participants)}."


def alternatives(plan: Plan, *, is_brief: bool = False) -> Iterator[str]:
    """Yields what to do about nodes that are absent, or that nobody can create.

    With `is_brief`, the latter waits until the first node has been created.
    """
    facts, absent = plan.facts, plan.nodes.absent
    awaited = () if is_brief and not plan.created else plan.uncreated
    if any(may_be_absent(facts, {*absent, each}) for each in awaited):
        yield (
            "The ledger starts only once every node that takes part runs. If a node's keys are "
            "lost, or it was never installed, add --absent and its number to "
            f"`{_decide_command(facts.location, absent, replaces=True)}`."
        )
    for each in sorted(absent):
        yield (
            f"Once the ledger runs, bring node {each} back with "
            f"`{_recover_command(each, absent)}`. If its keys are lost, "
            f"{describe_removal_commands(each)}."
        )


def save_later_records(plan: Plan, profile: Path | None) -> str:
    """Returns how to fetch the records that only a minority of the nodes has."""
    location = plan.facts.location
    is_directory = Path(location).is_dir()
    name = Path(location).resolve() if is_directory else "backup"
    copy = next(path for each in count(2) if not Path(path := f"{name}-{each}").exists())
    words = ["tallystick", "backup", copy, "-k", "auditor", "--quorum", "1"]
    fetch = shlex.join([*words, "--profile", str(profile)] if profile else words)
    first = f"download the backup to {copy}"
    if is_directory:
        first = f"run `{shlex.join(['cp', '-a', str(name), copy])}`"
    if plan.created:
        first += f", delete {RESTORED_NODES_FILE} in the copy if they are an old node's"
    return (
        f"To save the later records, {first}, and then run `{fetch}` with your AUDIT key. Only one "
        "node vouches for them. To keep them in the ledger, all operators restore from that copy."
    )


def _recover_command(raft_id: int, absent: Collection[int] = ()) -> str:
    lost = "".join(f" --lost {each}" for each in sorted(absent) if each != raft_id)
    return f"tallystick node recover node-{raft_id}{lost}"


def _restore_again(plan: Plan) -> str:
    command = _decide_command(plan.facts.location, plan.nodes.absent, replaces=True)
    return f"To restore again, run `{command}`, and create all nodes again."


def no_plan_error(location: str) -> InvalidArgument:
    return InvalidArgument(
        "The operators have not signed a decision to restore the ledger from this backup.",
        advice=f"An operator must run `{_decide_command(location)}`.",
    )


def expiry_error(location: str) -> InvalidArgument:
    return InvalidArgument(
        "The restore decision is more than three days old. If the ledger has advanced since, these "
        "nodes would lose the newer records.",
        advice="To recover individual nodes, use `tallystick node recover`. If a majority was lost "
        f"again, sign a new decision: `{_decide_command(location)}`.",
    )


def unsigned_error(plan: Plan) -> InvalidArgument:
    why = " to attest who the operators are."
    if plan.missing_operators:
        why = ". Signatures by revoked keys do not count."
    return InvalidArgument(_describe_missing(plan) + why, advice=next_step(plan))


def conflict_error(plan: Plan, absent: Collection[int]) -> InvalidArgument:
    """Returns the error for a command that asks for another plan than the existing one."""
    if plan.stage is Stage.OTHER_END:
        difference, remedy = _other_end(plan.facts, absent)
        return InvalidArgument(difference, advice=remedy)
    location = plan.facts.location
    return InvalidArgument(
        f"The plan in RESTORED names {name_nodes(plan.nodes.absent)} as absent, but this command "
        f"names {name_nodes(absent)}.",
        advice=f"To join that plan, run `{_decide_command(location, plan.nodes.absent)}`. To "
        f"replace it, run `{_decide_command(location, absent, replaces=True)}`.",
    )


def _other_end(facts: Facts, absent: Collection[int]) -> tuple[str, str]:
    """Returns how the plan's end differs from the backup's, and what to do about it."""
    theirs, own = End.of(facts.decisions[-1]).last_sequence, facts.end.last_sequence
    difference = f"The plan in RESTORED continues the ledger after record {theirs:,}, but this "
    difference += "backup has other records." if theirs == own else f"backup ends at {own:,}."
    command = _decide_command(facts.location, absent, replaces=True)
    if theirs < own:
        return difference, (
            f"That plan loses {counted(own - theirs, 'record')}. To keep them, run `{command}`, "
            "and send this backup to the others. But if the ledger of that plan has already run, "
            "use a backup of that ledger instead."
        )
    return difference, (
        "Get a copy of the backup on which that plan was signed, and repeat the command there. "
        f"Only if that backup is lost, discard its records with `{command}`."
    )


def absent_node_error(raft_id: int) -> InvalidArgument:
    return InvalidArgument(
        f"Node {raft_id} is absent from this restore, so it cannot be created from the backup.",
        advice=f"Once the restored ledger runs, run `{_recover_command(raft_id)}`.",
    )


def reuse_error(plan: Plan) -> InvalidArgument:
    return InvalidArgument(
        f"This decision has already restored {name_nodes(plan.created)}. If that ledger has run, "
        "clients would not notice a second restore.",
        advice=f"While a majority runs, use `tallystick node recover`. {_restore_again(plan)}",
    )


def absent_list_error(facts: Facts, absent: Collection[int]) -> InvalidArgument:
    """Returns the error for nodes that may not all be absent."""
    membership, nodes = facts.membership, NodeList.without(absent, facts.membership)
    known = {*membership.members, *membership.invited}
    if unknown := nodes.absent - known:
        return InvalidArgument(
            f"Invalid --absent: {min(unknown)}. At the backup's end, the ledger has "
            f"{name_nodes(known)}."
        )
    if membership.can_lose(absent) and (later := rival_majority(facts, nodes)):
        return InvalidArgument(
            f"After this backup, the voters are {name_nodes(later.voters)}. A majority of "
            f"them would not take part, and could continue the old ledger: "
            f"{name_nodes(later.voters - nodes.participants)}.",
            advice="Restore a newer backup, or have more nodes take part. If an earlier restore "
            "has undone that change, delete the members file next to your profile.",
        )
    return InvalidArgument(
        f"Cannot restore without {name_nodes(absent)}: {membership.majority} of the voters, "
        f"{name_nodes(membership.voters)}, must take part.",
        advice="A node can take part on any machine that has its key backup.",
    )


def download_error(location: str, error: NoConditionalWritesError) -> CommandFailed:
    return CommandFailed(
        f"{location}: a restore must write to its backup, but {error.flaw}.",
        advice="Download the backup to a directory, for example with "
        f"`aws s3 sync {shlex.quote(location)} DIRECTORY`, and restore from that directory.",
    )
