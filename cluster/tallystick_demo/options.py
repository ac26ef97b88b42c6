"""What the commands of both demos share: options, where the cluster lives, and the exit code.

Exit codes: 0 all checks are ok; 1 one is not, or the demo could not be carried through;
130 interrupted. The nodes are stopped in every case.
"""

import json
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, TypeAlias

import typer

from tallystick import TallystickError
from tallystick_cluster.errors import ClusterError
from tallystick_cluster.interrupts import ended_by_signals
from tallystick_demo.console import Screen
from tallystick_node.errors import NodeError

# Outlives a restart of the machine by convention, so it is a disk nearly everywhere: in memory,
# a sync would mean nothing.
DISK_FOR_TEMPORARY_FILES: Final = Path("/var/tmp")  # noqa: S108 - mkdtemp makes a private one
DEFAULT_IN_FLIGHT: Final = 64
DEFAULT_SEED: Final = 1
INTERRUPTED: Final = 130

InFlight: TypeAlias = Annotated[
    int, typer.Option(min=1, max=1_024, help="How many requests at a time.")
]
Seed: TypeAlias = Annotated[int, typer.Option(help="Decides who asks whom.")]
Keep: TypeAlias = Annotated[
    Path | None,
    typer.Option(help="Leave genesis, keys and node-1 … node-3 in this new directory."),
]
AsJson: TypeAlias = Annotated[
    bool, typer.Option("--json", help="Print the final figures as one JSON object.")
]


@dataclass(frozen=True, slots=True)
class Options:
    """What to do.

    Attributes:
        directory: Where the cluster is made.
        requests: How many requests of the trace.
        in_flight: How many of them at a time.
        seed: Decides who asks whom.
        keep: Whether the directory stays, so that keys and names are written into it.
    """

    directory: Path
    requests: int
    in_flight: int
    seed: int
    keep: bool


@contextmanager
def playing(command: str, keep: Path | None, screen: Screen) -> Iterator[Path]:
    """Yields the directory for the cluster: `keep`, or one that is removed afterwards.

    Raises:
        typer.Exit: The demo was interrupted or failed; stderr says so.
    """
    try:
        with ended_by_signals(), _directory(keep) as directory:
            yield directory
    except KeyboardInterrupt:
        typer.echo(f"{command}: interrupted; the nodes are stopped", err=True)
        raise typer.Exit(INTERRUPTED) from None
    except (ClusterError, TallystickError, NodeError, OSError) as error:
        typer.echo(f"{command}: {error}", err=True)
        raise typer.Exit(1) from error
    if keep is not None:
        screen.line(f"kept: {keep}; `tallystick cluster up --dir {keep}` starts it again")


def end(figures: dict[str, object], *, ok: bool, as_json: bool) -> None:
    """Prints the figures for programs, and raises typer.Exit unless all checks are ok."""
    if as_json:
        typer.echo(json.dumps(figures))
    if not ok:
        raise typer.Exit(1)


@contextmanager
def _directory(keep: Path | None) -> Iterator[Path]:
    if keep is not None:
        yield keep
        return
    usable = os.access(DISK_FOR_TEMPORARY_FILES, os.W_OK) and "TMPDIR" not in os.environ
    parent = DISK_FOR_TEMPORARY_FILES if usable else None
    directory = Path(tempfile.mkdtemp(prefix="tallystick-demo-", dir=parent))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
