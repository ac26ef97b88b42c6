"""`tallystick checkpoint`: checks that the log only grows between checkpoints."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.errors import ConfigurationError, LedgerForked, LedgerRestored
from tallystick.texts.proof_files import parse_sent
from tallystick.texts.text_files import read_bytes, write_text
from tallystick_cli.support.options import JsonOption, ProfileOption, session
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_ledger.errors import ProofError, SavedTextError
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.checkpoints import Endorsement
from tallystick_ledger.proofs.signed_notes import Note

app = typer.Typer(help="Save a signed checkpoint and verify the log against it.")


@app.command()
def checkpoint(
    file: Annotated[
        Path,
        typer.Argument(
            help="Checkpoint file to create or update. The log must extend any checkpoint "
            "already in it."
        ),
    ],
    quorum: Annotated[
        int | None, typer.Option(min=1, help="Number of node signatures required. Default: all.")
    ] = None,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Save a signed checkpoint to FILE, and verify that the log has only grown since the previous
    checkpoint.

    If the log does not contain the previous checkpoint, the command exits with code 1, leaves FILE
    unchanged and saves both checkpoints next to it as evidence. If the cause is that the operators
    restored the ledger from a backup, the command reports this and starts over from the new
    checkpoint.
    """
    with session(profile) as opened:
        if opened.client.genesis is None:
            raise ConfigurationError(
                "The profile has no genesis file, which is needed for the nodes' public keys."
            )
        opened.client.proofs.members()
        before = _load_checkpoint(file, opened.client.node_history)
        try:
            note = opened.client.proofs.checkpoint(since=before, quorum=quorum)
        except LedgerRestored as error:
            raise _save_restore_evidence(
                file, error, opened.client.proofs.checkpoint(quorum=quorum)
            ) from error
        except LedgerForked as error:
            raise _save_fork_evidence(file, error) from error
        history = opened.client.node_history
    endorsement = history.check(note)
    old_size = 0 if before is None else history.check(before).checkpoint.size
    try:
        write_text(file, note.encode())
    except OSError as error:
        raise CommandFailed(f"Failed to write {file}: {error.strerror}.") from error
    _build_report(file, endorsement, old_size).print(as_json=as_json)


def _build_report(file: Path, endorsement: Endorsement, old_size: int) -> Report:
    tree, cosigners = endorsement.checkpoint, sorted(endorsement.cosigners)
    data = {
        "file": str(file),
        "origin": tree.origin,
        "tree_size": tree.size,
        "tree_root": tree.root.hex(),
        "cosigners": cosigners,
        "nodes": endorsement.node_count,
    }
    facts = [
        ("ledger", tree.origin),
        ("log", f"{tree.size:,} envelopes, root {tree.root.hex()}"),
        ("signed", f"by {len(cosigners)} of {endorsement.node_count} nodes"),
    ]
    if not old_size:
        return Report(data, "Saved. Any later change to these envelopes will be detected.", facts)
    added = tree.size - old_size
    came = f"{added:,} envelope{'' if added == 1 else 's'}" if added else "nothing"
    return Report(data, f"The log still contains the old checkpoint; {came} added since.", facts)


def _load_checkpoint(file: Path, history: History) -> Note | None:
    """Reads and verifies the saved checkpoint. Returns None if the file is missing.

    Raises:
        ConfigurationError: The file is unreadable or is not a checkpoint of this ledger.
    """
    try:
        note = parse_sent(read_bytes(file), Note.parse)
        history.check(note)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigurationError(f"Failed to read {file}: {error.strerror}.") from error
    except (ProofError, SavedTextError) as error:
        raise ConfigurationError(
            f"{file} is not a valid checkpoint of this ledger: {error}.",
            advice="Use a different file.",
        ) from error
    return note


def _save_restore_evidence(file: Path, error: LedgerRestored, note: Note) -> CommandFailed:
    """Saves the evidence of a restore from backup and returns the error to raise.

    The error occurs only once, because the next run compares against the new checkpoint.
    """
    old, decisions = (file.with_name(f"{file.name}.{end}") for end in ("before", "RESTORED"))
    for path, text in ((old, error.notes[0]), (decisions, error.decisions), (file, note.encode())):
        write_text(path, text)
    return CommandFailed(
        f"{error.details} Saved the new checkpoint to {file}, the old one to {old}, and the "
        f"operators' restore decision to {decisions}.",
        advice="To check whether a receipt is still valid: tallystick verify --restored "
        f"{decisions}",
    )


def _save_fork_evidence(file: Path, error: LedgerForked) -> CommandFailed:
    """Saves two conflicting checkpoints as evidence of a forked log, and returns the error to
    raise.
    """
    paths = [file.with_name(f"{file.name}.fork-{number}") for number in (1, 2)]
    for path, note in zip(paths, error.notes, strict=True):
        write_text(path, note)
    return CommandFailed(
        f"{error.details} Both checkpoints were saved: {paths[0]} and {paths[1]}.",
        advice=error.advice,
    )
