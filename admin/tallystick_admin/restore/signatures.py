"""What `tallystick restore` says about who can sign a restore decision, and who still must."""

from typing import Final

from tallystick.cli.support.formatting import counted, moment
from tallystick.errors import InvalidArgument
from tallystick_admin.restore.decisions import Decisions, Missing
from tallystick_ledger.governance.members_file import History
from tallystick_node.backups.files import Backup

UPGRADE_FIRST: Final = (
    "Keys from the genesis do not suffice for this restore, so releases up to 0.6.0 cannot verify "
    "it. Upgrade all nodes, gateways, relayers and backup jobs, and every program that follows "
    "payments or checks checkpoints. Older SDKs can still pay."
)
_LACKS_CHANGE: Final = (
    "The backup's members file lacks membership change {}, which clients need to verify the nodes. "
    "Back up again, or pass a newer file with --members."
)


def describe_signatories(
    decisions: Decisions, history: History, data: dict[str, object], facts: list[tuple[str, str]]
) -> None:
    """Adds to a report who can restore the backup."""
    present, needs_upgrade = decisions.present, not decisions.can_do_without_proof
    operators = {
        principal.hex(): [key.hex() for key in keys]
        for principal, keys in present.keys_by_operator.items()
    }
    data |= {
        "operators": operators,
        "operator_quorum": present.quorum,
        "needs_upgrade": needs_upgrade,
    }
    who = f"{present.quorum} of {counted(len(operators), 'operator')}"
    if needs_upgrade:
        data |= {"voters": sorted(present.voters), "voter_quorum": present.majority}
        voters = ", ".join(map(str, sorted(present.voters)))
        who += f", with the key backups of {present.majority} of the nodes {voters}"
        who += ", and a release after 0.6.0"
    facts.append(("can restore", who))
    if (decided_ns := decisions.open_since_ns) is not None:
        facts.append(("decided at", f"{moment(decided_ns)}, which must be after the nodes stopped"))
    if history.newest.number < present.membership_number:
        facts.append(("warning", _LACKS_CHANGE.format(present.membership_number)))
    for principal, keys in operators.items():
        facts.append(("operator", f"{principal}, with the key {' or '.join(keys)}"))


def describe_missing(missing: Missing) -> str:
    needed = [counted(missing.operators, "more operator")] if missing.operators else []
    if missing.nodes:
        voters = ", ".join(map(str, sorted(missing.unsigned_voters)))
        needed.append(f"{counted(missing.nodes, 'more node')} (of {voters})")
    return f"The restore decision needs {' and '.join(needed)}"


def next_command(backup: Backup, missing: Missing) -> str:
    """Returns the command with which the next operator, or else the next node, signs."""
    if not missing.operators:
        return f"tallystick restore {backup.storage} NODE"
    keep = " --keep KEY_BACKUP" if missing.nodes else ""
    return f"tallystick restore {backup.storage} --decide{keep}"


def request_for_signatures(backup: Backup, missing: Missing) -> InvalidArgument:
    if missing.operators:
        return InvalidArgument(
            f"{describe_missing(missing)}. Signatures by revoked keys do not count.",
            advice="Send the backup's RESTORED file to the next operator.",
        )
    return InvalidArgument(
        f"{describe_missing(missing)} to attest who the operators are.",
        advice=f"Have another node's owner run `{next_command(backup, missing)}` with this "
        "backup's RESTORED file. Then repeat this command with the file that results.",
    )
