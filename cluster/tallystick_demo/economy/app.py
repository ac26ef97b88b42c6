"""The `tallystick demo economy` command."""

from typing import Annotated, Final

import typer

from tallystick_demo import options as place
from tallystick_demo.console import Screen
from tallystick_demo.economy.report import show_figures
from tallystick_demo.economy.run import Options, run_economy

ALL_REQUESTS: Final = 12_031
DEFAULT_SECONDS: Final = 75


def economy(
    requests: Annotated[
        int,
        typer.Option(
            min=50, max=ALL_REQUESTS, help="Maximum number of requests to replay from each trace."
        ),
    ] = ALL_REQUESTS,
    seconds: Annotated[
        int, typer.Option(min=20, max=600, help="Length of the simulated day, in real seconds.")
    ] = DEFAULT_SECONDS,
    in_flight: place.InFlight = place.DEFAULT_IN_FLIGHT,
    seed: place.Seed = place.DEFAULT_SEED,
    keep: place.Keep = None,
    as_json: place.AsJson = False,
) -> None:
    """Simulate a day of LLM billing on three nodes and audit every charge to the nano-USD."""
    screen = Screen(to_stderr=as_json)
    with place.demo_directory("tallystick demo economy", keep, screen) as directory:
        options = Options(directory, requests, in_flight, seed, keep is not None, seconds)
        figures = run_economy(options, screen)
    show_figures(screen, figures)
    place.report_and_exit(figures.as_json(), ok=figures.ok, as_json=as_json)
