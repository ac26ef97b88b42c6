"""Measures the jobs that grow with calls at two sizes, ten times apart.

Usage:

    python -m tallystick_loadtests.scaling snapshots --calls 3600000

A job that reads every call should cost about ten times as much at the larger size, and any other
job about the same.
"""

import json
from dataclasses import asdict
from enum import StrEnum
from typing import Annotated, Final

import typer
from rich.console import Console
from rich.table import Column, Table

from tallystick_loadtests.hardware_probes import git_commit
from tallystick_loadtests.scaling.costs import Cost
from tallystick_loadtests.scaling.ledger_jobs import measure_ledger
from tallystick_loadtests.scaling.state_jobs import measure_archive, measure_snapshots
from tallystick_loadtests.work_directory import exit_on_error, working_directory

app = typer.Typer(add_completion=False)


class Jobs(StrEnum):
    SNAPSHOTS = "snapshots"
    ARCHIVE = "archive"
    LEDGER = "ledger"


_FACTOR: Final = 10
_MEASURE: Final = {
    Jobs.SNAPSHOTS: measure_snapshots,
    Jobs.ARCHIVE: measure_archive,
    Jobs.LEDGER: measure_ledger,
}


@app.command()
def scaling(
    jobs: Annotated[Jobs, typer.Argument(help="Group of jobs to measure.")],
    calls: Annotated[
        int, typer.Option(min=_FACTOR, help="Number of calls at the larger size.")
    ] = 100_000,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Measure processor time and peak memory after a number of calls, and after a tenth of it."""
    with exit_on_error("scaling"), working_directory("scaling") as directory:
        sizes = calls // _FACTOR, calls
        costs = {size: _MEASURE[jobs](directory / str(size), size) for size in sizes}
    if as_json:
        typer.echo(json.dumps({"calls": costs, "git_commit": git_commit()}, default=asdict))
    else:
        _print_costs(costs)


def _print_costs(costs: dict[int, dict[str, Cost]]) -> None:
    headings = (*(f"{size:,} calls" for size in costs), "time ratio")
    table = Table("job", *(Column(each, justify="right") for each in headings), box=None)
    small, large = costs.values()
    for job in small:
        cells = (f"{x.cpu_s:.2f} s, {x.peak_bytes / 1e6:,.0f} MB" for x in (small[job], large[job]))
        table.add_row(job, *cells, f"{large[job].cpu_s / small[job].cpu_s:.1f}")
    Console().print(table)


if __name__ == "__main__":
    app()
