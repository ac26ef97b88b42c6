"""What the commands share: a directory for each measurement, and how they fail."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import typer

from tallystick_cluster.errors import ClusterError
from tallystick_cluster.interrupts import ended_by_signals
from tallystick_loadtests.errors import BenchError


@contextmanager
def complaints(command: str) -> Iterator[None]:
    """Ends a command with exit code 1 and the reason on stderr if it fails."""
    try:
        yield
    except (BenchError, ClusterError) as error:
        typer.echo(f"{command}: {error}", err=True)
        raise typer.Exit(1) from error


@contextmanager
def working_directory(tool: str, given: Path | None = None) -> Iterator[Path]:
    """The given directory, or a new one below the current one that is removed in the end.

    Not one for temporary files: they may be in memory, where fsync means nothing.

    Args:
        tool: Part of the new one's name.
        given: Made if it is not there; kept.

    Raises:
        KeyboardInterrupt: SIGTERM or SIGHUP came, so that nodes in it are stopped.
    """
    with ended_by_signals():
        if given is not None:
            given.mkdir(parents=True, exist_ok=True)
            yield given
            return
        made = Path(tempfile.mkdtemp(prefix=f"tallystick-{tool}-", dir=Path.cwd()))
        try:
            yield made
        finally:
            shutil.rmtree(made, ignore_errors=True)
