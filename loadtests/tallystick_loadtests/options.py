"""The command-line options of `tallystick bench`."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick_loadtests.baselines.baseline_interface import BaselineName
from tallystick_loadtests.profiles import Profile

# An election needs two round trips, within a timeout that may be as short as a second.
MAX_RTT_MS = 500

_LOAD = "Load"
_RUN = "Measurement"
_OUTPUT = "Results"

ProfileOption = Annotated[
    Profile | None,
    typer.Option(
        help="Workload to run.",
        metavar="PROFILE",
        show_default="bulk; with --beside, all that the other system supports",
        rich_help_panel=_LOAD,
    ),
]
RateOption = Annotated[
    float | None,
    typer.Option(
        min=1,
        help="Send this many transfers per second instead of as many as possible. Not available "
        "for the lone, clients, balances, history, watches, unbatched and events profiles.",
        rich_help_panel=_LOAD,
    ),
]
NodesOption = Annotated[
    int, typer.Option(min=1, max=9, help="Number of nodes in the cluster.", rich_help_panel=_RUN)
]
RttOption = Annotated[
    int,
    typer.Option(
        min=0,
        max=MAX_RTT_MS,
        help="Round trip to add between the nodes, and between etcd's members, in milliseconds. "
        "The client stays beside the leader.",
        rich_help_panel=_RUN,
    ),
]
SecondsOption = Annotated[
    float,
    typer.Option(min=0.5, help="Duration of each measurement, in seconds.", rich_help_panel=_RUN),
]
BestOfOption = Annotated[
    int | None,
    typer.Option(
        min=1,
        help="Number of runs; the best is reported. With --beside, the number of paired runs, "
        "whose medians are reported.",
        show_default="1; with --beside, 3",
        rich_help_panel=_RUN,
    ),
]
SweepOption = Annotated[
    bool,
    typer.Option(
        "--sweep",
        help="Measure latency at increasing rates up to the maximum, and write the results and a "
        "plot to --out.",
        rich_help_panel=_RUN,
    ),
]
BesideOption = Annotated[
    list[BaselineName] | None,
    typer.Option(
        help="Compare the ledger with an installed system: etcd or postgres. Can be repeated.",
        metavar="PEER",
        rich_help_panel=_RUN,
    ),
]
PhasesOption = Annotated[
    bool,
    typer.Option(
        "--phases",
        help="Also report the time that the nodes spend in each phase of the write path.",
        rich_help_panel=_OUTPUT,
    ),
]
JsonOption = Annotated[
    bool, typer.Option("--json", help="Print one JSON object.", rich_help_panel=_OUTPUT)
]
OutOption = Annotated[
    Path,
    typer.Option(help="Directory for the results and plot of --sweep.", rich_help_panel=_OUTPUT),
]
DirectoryOption = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        help="Directory on a real disk in which to create and keep the cluster. By default, a "
        "temporary one in the current directory.",
        rich_help_panel=_OUTPUT,
    ),
]
