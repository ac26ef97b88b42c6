"""Working directory and error handling shared by the benchmark commands."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import typer

from tallystick_admin.errors import ClusterError
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_loadtests.errors import BenchError


@contextmanager
def exit_on_error(command: str) -> Iterator[None]:
    """Prints a benchmark or cluster error to stderr and exits with 1."""
    try:
        yield
    except (BenchError, ClusterError) as error:
        typer.echo(f"{command}: {error}", err=True)
        raise typer.Exit(1) from error


@contextmanager
def working_directory(tool: str, given: Path | None = None) -> Iterator[Path]:
    """Yields `given`, or else a temporary directory that is removed afterwards.

    The temporary directory is created under the current one, because /tmp may be in memory, where
    fsync has no effect. `given` is created if necessary and kept.

    Raises:
        KeyboardInterrupt: SIGTERM or SIGHUP was received, so that callers stop their nodes.
    """
    with interrupt_on_signals():
        if given is not None:
            given.mkdir(parents=True, exist_ok=True)
            yield given
            return
        made = Path(tempfile.mkdtemp(prefix=f"tallystick-{tool}-", dir=Path.cwd()))
        try:
            yield made
        finally:
            shutil.rmtree(made, ignore_errors=True)
