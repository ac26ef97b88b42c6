"""`tallystick members`: saves and imports proofs of the cluster's membership."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.errors import ConfigurationError
from tallystick.profile import find_profile, load_profile, members_path
from tallystick.texts.members_files import keep, read_given, read_kept
from tallystick.texts.text_files import write_text
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import JsonOption, ProfileOption, session
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_ledger.governance.members_file import History, MembersFile

app = typer.Typer(no_args_is_help=True, help="Save and import proofs of the cluster's membership.")


@app.command()
def save(
    file: Annotated[Path, typer.Argument(help="Members file to write.")],
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Save a members file, which proves the cluster's membership history.

    The file lists the nodes at each log size. Anyone with the genesis file can verify it, and use
    it to check proofs offline. It contains no secrets.
    """
    with session(profile) as opened:
        found = opened.client.proofs.members()
        history = opened.client.node_history
    try:
        write_text(file, found.encode())
    except OSError as error:
        raise CommandFailed(f"Failed to write {file}: {error.strerror}.") from error
    _build_report(found, history, f"Written to {file}.").print(as_json=as_json)


@app.command()
def take(
    file: Annotated[
        Path, typer.Argument(help="Members file written by `tallystick members save`.")
    ],
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Import a members file, so that the client can reconnect after all the nodes it knows have
    left the cluster.

    A profile that is used regularly tracks membership changes automatically.
    """
    genesis, place = load_profile(profile).read_genesis(), find_profile(profile)
    path = None if genesis is None else members_path(place, genesis)
    if genesis is None or path is None:
        raise ConfigurationError(
            "The profile has no genesis file, which is needed to verify a members file.",
            advice="Add a `genesis` setting to the profile.",
        )
    found, history = read_given(file, genesis)
    known = History.kept(read_kept(path, genesis))
    if known.continues(history):
        summary = "The profile is already up to date."
    elif history.continues(known):
        keep(path, found)
        summary = "The profile uses these nodes from now on."
    else:
        raise CommandFailed(
            f"{file} contradicts this profile's membership history: some nodes have signed two "
            "conflicting histories.",
            advice="Keep both files as evidence, and contact the operators.",
        )
    _build_report(found, history, summary).print(as_json=as_json)


def _build_report(file: MembersFile, history: History, summary: str) -> Report:
    voters, gone = sorted(history.newest.voters), sorted(history.newest.gone)
    data = {"voters": voters, "gone": gone, "steps": len(file.steps)}
    facts = [
        ("nodes", ", ".join(map(str, voters))),
        ("removed", ", ".join(map(str, gone)) or "none"),
        ("changes", f"{counted(len(file.steps), 'change')}, each signed by the previous members"),
    ]
    return Report(data, summary, facts)
