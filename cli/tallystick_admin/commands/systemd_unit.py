"""`tallystick node unit`: generates a systemd unit for a node."""

import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick_cli.support.output import CommandFailed
from tallystick_node.config import NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.limits import MAX_CONNECTIONS, OWN_FILES

# A clean shutdown may write a snapshot of millions of accounts.
STOP_S: Final = 90

_UNIT: Final = """\
[Unit]
Description=Tallystick node {raft_id}
Wants=network-online.target time-sync.target
After=network-online.target time-sync.target
RequiresMountsFor={directory}
StartLimitIntervalSec=0

[Service]
Type=exec
User={user}
ExecStart={command}
Restart=always
RestartSec=5
# The node must not run like this, and says why in its log. Correct that, and start it again.
RestartPreventExitStatus={refused}
TimeoutStopSec={stop_s}
LimitNOFILE={files}
NoNewPrivileges=true
ProtectSystem=strict
ReadWritePaths={directory}

[Install]
WantedBy=multi-user.target
"""


def unit(
    directory: Annotated[Path, typer.Argument(help="Data directory of the node.")],
    user: Annotated[
        str | None,
        typer.Option(help="System user that runs the node. Default: the directory's owner."),
    ] = None,
) -> None:
    """Print a systemd unit file that runs a node."""
    try:
        config = NodeConfig.load(directory)
        owner = user or directory.owner()
    except NodeError as error:
        raise CommandFailed(f"{error}.") from error
    except (KeyError, OSError) as error:
        raise CommandFailed(
            "Cannot determine the user name of the directory's owner.", advice="Give --user."
        ) from error
    place = _quote_path(directory.resolve())
    text = _UNIT.format(
        raft_id=config.raft_id,
        user=owner,
        command=f"{_quote_path(Path(sys.executable))} -m tallystick_node {place}".replace(
            "$", "$$"
        ),
        directory=place,
        refused=f"{ExitCode.USAGE:d} {ExitCode.REFUSED:d}",
        stop_s=STOP_S,
        files=MAX_CONNECTIONS + OWN_FILES,
    )
    typer.echo(text, nl=False)


def _quote_path(path: Path) -> str:
    """Quotes a path for a unit file. See systemd.syntax(7) and systemd.unit(5)."""
    text = str(path).replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{text}"'
