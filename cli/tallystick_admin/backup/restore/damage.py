"""What `tallystick restore` says about damaged files, and when it needs consent to go on."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from tallystick_admin.backup.restore.plan import End, Facts
from tallystick_admin.backup.salvage.survey import Scope, Survey, first_needed_epoch, survey
from tallystick_cli.support.output import CommandFailed
from tallystick_node.admin.key_backup import key_backup_path
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.epochs.notes import SIGNED_FILE
from tallystick_node.errors import ConfigError
from tallystick_node.limits import CORRECTABLE_LOG_DAYS
from tallystick_node.object_store.storage import CONTENTS_FILE

# Enough to show a pattern, such as the work of a lifecycle rule.
_SHOWN_FILES: Final = 10


def longest_keep_days(paths: Sequence[Path]) -> int | None:
    """Returns the highest `keep_days` of some nodes, or None if there is none or one keeps all log.

    Each path is a node's directory, a key backup, or a directory of key backups.
    """
    settings = _keep_days(paths)
    return None if None in settings else max(filter(None, settings), default=None)


def _keep_days(paths: Sequence[Path]) -> list[int | None]:
    """Returns each node's `keep_days`, with None for a node that keeps all of its log.

    Each path is a node's directory, a key backup, or a directory of key backups. If a node's
    directory has no settings file, the file is read from that node's key backup.
    """
    files = []
    for path in paths:
        found = [*path.glob(CONFIG_FILE)] or [*path.glob(f"*/{CONFIG_FILE}")]
        files += found or [key_backup_path(path) / CONFIG_FILE]
    try:
        archives = [NodeConfig.load(each.parent).archive for each in files]
    except ConfigError:  # the check of the keys reports this, so just assume that all log is kept
        return [None]
    return [each.keep_days if each else None for each in archives]


def copies_unwanted_log(surveyed: Survey, nodes: Sequence[Path]) -> bool:
    """Returns whether any of the nodes would copy more old log than its `keep_days` asks for.

    Until all nodes have agreed on short logs, each keeps `CORRECTABLE_LOG_DAYS`, whatever its
    setting. A restore does the same if the backup does not record that agreement.
    """
    chain, start = surveyed.backup.epochs, surveyed.start.epoch
    first_after_losses = surveyed.lost.last_before(start) + 1  # no copy reaches across a loss
    for days in _keep_days(nodes):
        first_copied = max(surveyed.first_kept_epoch(days), first_after_losses)
        if first_copied < first_needed_epoch(chain, start, days):
            return True
    return False


def unknown_agreement_error(surveyed: Survey) -> CommandFailed:
    """Returns the error for a backup that no longer records whether short logs were agreed."""
    return CommandFailed(
        f"{surveyed.backup.storage} does not say whether the nodes have agreed to keep fewer than "
        f"{CORRECTABLE_LOG_DAYS} days of log, because its original {SIGNED_FILE} is lost.",
        advice="To copy only `keep_days`, add --short-logs. Otherwise set "
        f"`keep_days` to {CORRECTABLE_LOG_DAYS} in {CONFIG_FILE}, which copies that many days.",
    )


def require_intact(surveyed: Survey) -> None:
    """Raises `CommandFailed` if any file is damaged, even if a restore could do without it."""
    damage = _shortened(surveyed.damage)
    if damage or surveyed.losses:
        raise _damage_error(surveyed, damage)


def require_signed_end(surveyed: Survey, facts: Facts) -> None:
    """Raises `CommandFailed` unless nodes, or an operator in office, have signed the log's end."""
    is_decided = any(End.of(each) == facts.end and facts.signers(each) for each in facts.decisions)
    if not surveyed.backup.contents.checkpoint and not is_decided:
        raise _damage_error(
            surveyed, ["neither nodes nor operators have signed the end of its log"]
        )


def _damage_error(surveyed: Survey, damage: Sequence[str]) -> CommandFailed:
    backup = surveyed.backup
    outcome = f"reach record {backup.contents.next_sequence - 1:,}"
    if surveyed.losses:
        outcome = f"lose {', and '.join(surveyed.losses)}"
    return CommandFailed(
        f"{backup.storage} is damaged: {'; '.join(damage)}. A restore would {outcome}.",
        advice="While the ledger and any `backup --follow` are running, run "
        f"`tallystick backup {backup.storage} --repair`.",
    )


def require_intact_tail(surveyed: Survey, scope: Scope) -> None:
    """Raises `CommandFailed` if a restore would meet damage beyond an outdated manifest."""
    files = surveyed.files
    if not files.has_new_manifest() and surveyed.has_later_log():
        with survey(files.original, replace(scope, read_days=0, keeps_tail=True)) as longer:
            # A running writer's next files can look like a gap.
            if longer.lost_end and not files.has_new_manifest():
                longer.files.damage[CONTENTS_FILE] = f"the log beyond {CONTENTS_FILE} has a gap"
                require_intact(longer)


def needs_consent(surveyed: Survey, keep_days: int | None) -> bool:
    """Returns whether a known loss concerns the log that nodes keep, or a correctable payment."""
    days = None if keep_days is None else max(keep_days, CORRECTABLE_LOG_DAYS)
    first = first_needed_epoch(surveyed.backup.epochs, surveyed.start.epoch, days)
    gaps = surveyed.lost.epochs - surveyed.declared.epochs
    return bool(surveyed.lost_end) or max(gaps, default=0) >= first


def request_for_consent(surveyed: Survey) -> CommandFailed:
    backup = surveyed.backup
    return CommandFailed(
        f"{backup.storage} is damaged: {'; '.join(_shortened(surveyed.damage))}. A restore "
        f"would lose {', and '.join(surveyed.losses)}.",
        advice="If a second copy has these files, put them back. If a node survives, run "
        f"`tallystick backup {backup.storage} --repair --from NODE`. Otherwise add "
        "--accept-loss.",
    )


def describe_damage(
    surveyed: Survey, data: dict[str, object], facts: list[tuple[str, str]]
) -> None:
    """Adds the damage that a restore works around, and its losses, to a report."""
    data |= {"damage": surveyed.damage, "losses": surveyed.losses}
    facts += [("damaged", each) for each in _shortened(surveyed.damage)]
    facts += [("lost", each) for each in surveyed.losses]
    if surveyed.unknown_end:
        data["possible_loss"] = surveyed.unknown_end
        facts.append(("lost", surveyed.unknown_end))


def describe_unread(
    surveyed: Survey, last_epoch: int, data: dict[str, object], facts: list[tuple[str, str]]
) -> None:
    """Adds to a report that the epochs up to `last_epoch` were not verified. 0 means that all were.

    `data` is the report's JSON, and `facts` has its labeled lines of text.
    """
    data["unread_epochs"] = last_epoch
    if last_epoch:
        last = surveyed.backup.epochs.summary(last_epoch).next_sequence - 1
        text = (
            f"the epochs up to {last_epoch:,} (records 1 to {last:,}), except for cited records "
            "and suspect files. While the ledger runs, check them with "
            f"`tallystick restore {surveyed.backup.storage}`"
        )
        facts.append(("not read", text))


def _shortened(damage: list[str]) -> list[str]:
    more = len(damage) - _SHOWN_FILES
    return [*damage[:_SHOWN_FILES], f"and {more:,} more"] if more > 0 else damage
