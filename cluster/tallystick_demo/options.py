"""Command-line options, working directory and exit handling shared by the demos.

Exit codes: 0 if all checks passed, 1 if a check or the demo failed, 130 if interrupted. The nodes
are always stopped.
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
from tallystick_admin.errors import ClusterError
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_demo.console import Screen
from tallystick_node.errors import NodeError

# /var/tmp survives reboots by convention, so it is almost always on disk. On a memory file system,
# fsync would be meaningless.
DISK_FOR_TEMPORARY_FILES: Final = Path("/var/tmp")  # noqa: S108 - mkdtemp makes a private one
DEFAULT_IN_FLIGHT: Final = 64
DEFAULT_SEED: Final = 1
INTERRUPTED: Final = 130

InFlight: TypeAlias = Annotated[
    int, typer.Option(min=1, max=1_024, help="Maximum number of concurrent requests.")
]
Seed: TypeAlias = Annotated[
    int, typer.Option(help="Random seed for assigning requests to consumers and providers.")
]
Keep: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        help="New directory in which to keep the genesis, keys and node data after the run."
    ),
]
AsJson: TypeAlias = Annotated[
    bool, typer.Option("--json", help="Print the results as one JSON object.")
]


@dataclass(frozen=True, slots=True)
class Options:
    """The options that both demos accept.

    Attributes:
        directory: The directory in which the cluster is created.
        requests: Number of requests to replay from the trace.
        in_flight: Maximum number of concurrent requests.
        seed: Random seed for assigning requests to consumers and providers.
        keep: Whether to keep the directory and write key files and an address book to it.
    """

    directory: Path
    requests: int
    in_flight: int
    seed: int
    keep: bool


@contextmanager
def demo_directory(command: str, keep: Path | None, screen: Screen) -> Iterator[Path]:
    """Provides the cluster directory for a demo run, and turns errors and signals into exit codes.

    The directory is `keep`, or else a temporary one that is removed afterwards.

    Raises:
        typer.Exit: The demo was interrupted or failed. The reason is printed to stderr.
    """
    try:
        with interrupt_on_signals(), _directory(keep) as directory:
            yield directory
    except KeyboardInterrupt:
        typer.echo(f"{command}: interrupted; the nodes are stopped", err=True)
        raise typer.Exit(INTERRUPTED) from None
    except (ClusterError, TallystickError, NodeError, OSError) as error:
        typer.echo(f"{command}: {error}", err=True)
        raise typer.Exit(1) from error
    if keep is not None:
        screen.line(f"cluster kept in {keep}; restart it with `tallystick cluster up --dir {keep}`")


def report_and_exit(figures: dict[str, object], *, ok: bool, as_json: bool) -> None:
    """Prints the results as JSON if requested, and exits with 1 if a check failed."""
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
