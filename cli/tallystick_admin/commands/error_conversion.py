"""Converts node, cluster and OS errors to CLI errors."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tallystick_admin.errors import ClusterError, NodeFailedError, NotReadyError
from tallystick_cli.support.output import CommandFailed
from tallystick_node.errors import JoiningError, NodeError


@contextmanager
def command_errors(path: Path | None = None) -> Iterator[None]:
    """Converts node, cluster and OS errors raised in the `with` body to `CommandFailed`.

    `path` is named in the message if the error does not name a file itself.
    """
    try:
        yield
    except (NodeError, ClusterError, OSError) as error:
        where = f"{path}: " if path and isinstance(error, JoiningError) else ""
        in_log = isinstance(error, NodeFailedError | NotReadyError)
        advice = "See node.log in the nodes' directories." if in_log else ""
        raise CommandFailed(f"{where}{error_text(error, path)}.", advice=advice) from error


def error_text(error: Exception, path: Path | None = None) -> str:
    """Returns an error's message, showing an `OSError` as "file: reason".

    `path` is used if the error names no file.
    """
    if not isinstance(error, OSError) or error.strerror is None:
        return str(error)
    about = error.filename or path
    return f"{about}: {error.strerror}" if about else error.strerror
