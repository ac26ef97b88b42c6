"""The command-line options of `tallystick bench`."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick_loadtests.baselines.peer import PeerName
from tallystick_loadtests.profiles import Profile

_LOAD = "Load"
_RUN = "Measurement"
_OUTPUT = "Results"

ProfileOption = Annotated[
    Profile | None,
    typer.Option(
        help="What is sent.",
        metavar="PROFILE",
        show_default="bulk; with --beside, all that the peer can do",
        rich_help_panel=_LOAD,
    ),
]
RateOption = Annotated[
    float | None,
    typer.Option(
        min=1,
        help="Transfers a second, sent by a schedule instead of as fast as they are answered; "
        "not for callers and lone.",
        rich_help_panel=_LOAD,
    ),
]
NodesOption = Annotated[
    int, typer.Option(min=1, max=9, help="Nodes of the cluster.", rich_help_panel=_RUN)
]
SecondsOption = Annotated[
    float, typer.Option(min=0.5, help="Length of a timed part.", rich_help_panel=_RUN)
]
BestOfOption = Annotated[
    int | None,
    typer.Option(
        min=1,
        help="Runs; reports the best one. With --beside, pairs of runs; reports their medians.",
        show_default="1; with --beside, 3",
        rich_help_panel=_RUN,
    ),
]
SweepOption = Annotated[
    bool,
    typer.Option(
        "--sweep",
        help="Rising rates up to the limit; writes their latencies and a plot into --out.",
        rich_help_panel=_RUN,
    ),
]
BesideOption = Annotated[
    list[PeerName] | None,
    typer.Option(
        help="Run the ledger and this installed system in turn, and compare them: etcd or "
        "postgres. May be given twice.",
        metavar="PEER",
        rich_help_panel=_RUN,
    ),
]
PhasesOption = Annotated[
    bool,
    typer.Option("--phases", help="Also the nodes' time in each phase.", rich_help_panel=_OUTPUT),
]
JsonOption = Annotated[
    bool, typer.Option("--json", help="Print one JSON object.", rich_help_panel=_OUTPUT)
]
OutOption = Annotated[Path, typer.Option(help="Where a sweep writes.", rich_help_panel=_OUTPUT)]
DirectoryOption = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        help="Where the cluster is made, on a real disk; it is kept. Without it, a directory "
        "here that is removed.",
        rich_help_panel=_OUTPUT,
    ),
]
