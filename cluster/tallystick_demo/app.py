"""The `tallystick demo` command."""

from typing import Annotated

import typer

from tallystick_demo import options as place
from tallystick_demo.data import TRACE_ROWS
from tallystick_demo.economy.app import economy
from tallystick_demo.report import Reporter
from tallystick_demo.run import run_demo

app = typer.Typer(help="Settle real LLM usage on three local nodes and survive a leader crash.")


@app.callback(invoke_without_command=True)
def demo(
    context: typer.Context,
    requests: Annotated[
        int,
        typer.Option(min=1, max=TRACE_ROWS, help="Number of requests to replay from the trace."),
    ] = TRACE_ROWS,
    in_flight: place.InFlight = place.DEFAULT_IN_FLIGHT,
    seed: place.Seed = place.DEFAULT_SEED,
    keep: place.Keep = None,
    as_json: place.AsJson = False,
) -> None:
    """Settle real usage on three nodes, kill the leader, and verify that nothing was lost."""
    if context.invoked_subcommand is not None:
        return
    reporter = Reporter(to_stderr=as_json)
    with place.demo_directory("tallystick demo", keep, reporter) as directory:
        options = place.Options(directory, requests, in_flight, seed, keep is not None)
        figures = run_demo(options, reporter)
    reporter.figures(figures)
    place.report_and_exit(figures.as_json(), ok=figures.holds, as_json=as_json)


app.command()(economy)
