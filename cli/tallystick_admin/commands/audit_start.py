"""Chooses the snapshot at which `audit` and `restore` start, and says what that trusts."""

import json
from collections.abc import Sequence
from pathlib import Path

from tallystick.errors import InvalidArgument
from tallystick.texts.text_files import read_bytes
from tallystick_admin.backup.archive.check import Trusted, signed_start
from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.directory_sync import replace_file
from tallystick_node.epochs.chain import Epochs


def start_of_audit(
    backup: Backup, restorations: Sequence[Note], history: History, otherwise: str
) -> Trusted:
    """Returns the newest signed snapshot, if any. `otherwise` says how to do without it."""
    try:
        return signed_start(backup, history.genesis, restorations, history)
    except BackupError as error:
        raise CommandFailed(
            f"{backup.storage}: {error}.", advice=f"{otherwise} to verify the log from the genesis."
        ) from error


def save_progress(path: Path | None, number: int, name: bytes) -> None:
    if path is not None:
        replace_file(path, json.dumps({"epoch": number, "name": name.hex()}).encode() + b"\n")


def resumed_start(backup: Backup, path: Path) -> Trusted:
    """Returns the last snapshot that an earlier audit has verified and saved in `path`, if any."""
    try:
        saved = json.loads(read_bytes(path))
        number, name = int(saved["epoch"]), bytes.fromhex(saved["name"])
    except FileNotFoundError:
        return Trusted()
    except (ValueError, LookupError, TypeError, OverflowError) as error:
        raise InvalidArgument(f"{path} is not the progress file of an audit.") from error
    own = backup.epochs.summaries[:number]
    with backup.reading():
        is_same = len(own) == number > 0 and own[-1].name == name and own[-1].has_snapshot
        # A later snapshot, which is not verified yet, may have supplied `own`.
        if not is_same or Epochs.load(backup.storage.read_range, number, name).summaries != own:
            raise CommandFailed(
                f"{backup.storage} does not contain the epoch {number} that {path} names: it is "
                "another or an older archive, or it was modified.",
                advice="To audit it from the genesis, pass a new file.",
            )
    return Trusted(number, own[-1].next_sequence - 1)


def describe_trust(start: Trusted, data: dict[str, object], facts: list[tuple[str, str]]) -> None:
    """Adds what an audit did not verify itself to a report."""
    signers = sorted(start.signers)
    data |= {"trusted_epoch": start.epoch, "trusted_signers": signers}
    by = f"signed by nodes {', '.join(map(str, signers))}" if signers else "from an earlier audit"
    snapshot = f"the state after record {start.last_sequence:,} (epoch {start.epoch:,}), {by}"
    facts.append(("trusted", snapshot if start.epoch else "only the genesis"))
