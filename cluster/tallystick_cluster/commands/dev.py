"""`tallystick dev`: runs a one-node ledger and a gateway for development."""

import asyncio
import json
import re
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.settings_files import validate_settings
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.errors import ClusterError
from tallystick_cli.support.output import CommandFailed
from tallystick_cluster import manage
from tallystick_cluster.dev import console, demo_gateway, sample_clock
from tallystick_cluster.dev import directory as place
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_cluster.layout import CLUSTER_FILE, HOST, free_addresses
from tallystick_cluster.port_reassignment import is_taken
from tallystick_gateway import Route
from tallystick_gateway.price_lists import read_prices
from tallystick_gateway.settings import FILE_NAME, Console
from tallystick_ledger.ids import NS_PER_S

app = typer.Typer(help="Start a local development ledger with a paid model.")

# Longer than a rate card's notice period plus the gateway's margin for clock skew.
_FIXTURE_BEHIND_NS: Final = 180 * NS_PER_S
# With the default options, this fills at most 24 rows of 80 columns.
_WORDS: Final = """\
{model} answers at {base_url}, and {customer} pays for it.
Public prices per million tokens: {prices}.
{providers}The code {redemption_code} tops up {code_amount} {unit}.
The console is at {console_url}. Each link logs in once:
{links}
To make a paid call with {customer}'s API key, run this in another terminal:
curl {base_url}/chat/completions \\
  -H "Authorization: Bearer {api_key}" \\
  -H "Content-Type: application/json" \\
  -d '{{"model": "{model}", "messages": [{{"role": "user", "content": "Hello!"}}]}}'
Ctrl-C stops it. The ledger stays in {directory}."""
_Providers = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=URL",
        help="A provider and the base URL of its model server. Repeat it to run a hub in which "
        "each provider is paid directly.",
    ),
]
_UpstreamKey = Annotated[
    str,
    typer.Option(
        "--upstream-key",
        help="Name of the environment variable that holds the --upstream server's API key.",
    ),
]
_Port = Annotated[
    int,
    typer.Option(
        min=0,
        max=65_535,
        help="Port for the gateway to listen on. If it is in use, a free port is chosen.",
    ),
]

_TimeZone = Annotated[str, typer.Option(help="Time zone of the console's days. Default: UTC.")]
_SampleTraffic = Annotated[
    bool,
    typer.Option(
        "--sample-traffic",
        help="Fill the ledger with calls from a public trace, once. A new ledger gets 30 days.",
    ),
]
_Json = Annotated[
    bool,
    typer.Option(
        "--json",
        help="Print one line of JSON with base_url, api_key, model, dir, console_url, login_links "
        "and redemption_code.",
    ),
]


@app.command()
def dev(
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir", "-d", help="Directory for the ledger's data. Default: ./tallystick-cluster"
        ),
    ] = None,
    upstream: Annotated[
        str,
        typer.Option(
            help="Base URL of your model server, such as http://HOST:PORT/v1. Default: a "
            "built-in demo model."
        ),
    ] = "",
    provider: _Providers = None,
    model: Annotated[str, typer.Option(help="Name of the model on your servers.")] = "",
    secret: _UpstreamKey = "",
    prices: Annotated[
        Path | None,
        typer.Option(
            help="Price list file, such as prices.csv. The gateway sells every model in it."
        ),
    ] = None,
    port: _Port = 8080,
    time_zone: _TimeZone = "",
    sample_traffic: _SampleTraffic = False,
    as_json: _Json = False,
) -> None:
    """Run a local development ledger and a gateway that charges for model calls, until Ctrl-C.

    Creates one node, sellers, a customer with 100 USD, an OpenAI-compatible gateway, and a console.
    """
    servers = _parse_servers(upstream, secret, provider or [], has_model=bool(model or prices))
    has_second = not (upstream or provider or prices)
    where = manage.cluster_directory(directory)
    had_samples = place.DevMarket(where).has_sample_traffic
    given = {"time_zone": time_zone} if time_zone else {}
    if sample_traffic or had_samples:
        given["notice"] = sample_clock.NOTICE
    pages = validate_settings(Console, given, "The options")
    sold, first = _load_model_prices(
        model, prices, place.DevMarket(where), with_samples=has_second and bool(pages.notice)
    )
    others = [demo_gateway.SECOND_PROVIDER] if has_second else [*servers.providers]
    demo_gateway.ignore_database_variables()
    behind_ns = sample_clock.take_offset()  # only the pytest fixture provides such a clock
    if sample_traffic or (where / CLUSTER_FILE).exists():
        behind_ns = None

    def ready(url: str) -> None:
        home, links, code = console.create_logins(there, settings, [*others, place.SHOP][0])
        facts = {"base_url": url, "api_key": there.api_key, "model": first}
        facts |= {"dir": str(where.resolve()), "console_url": home, "redemption_code": code}
        words = _startup_message(facts, links, sold[first], where, others, has_second=has_second)
        typer.echo(json.dumps({**facts, "login_links": links}) if as_json else words)

    if not as_json:
        typer.echo(f"Starting a ledger in {where} …", err=True)
    try:
        with suppress(KeyboardInterrupt), interrupt_on_signals(), ExitStack() as stack:
            if sample_traffic and not had_samples:
                sample_clock.write_sample_traffic(where)
            if behind_ns is not None:
                behind_ns[0] = _FIXTURE_BEHIND_NS
            there = stack.enter_context(place.running_ledger(where, with_funds=behind_ns is None))
            listen = f"{HOST}:{port}"
            listen = listen if port and not is_taken(listen) else free_addresses(1)[0]
            settings, demo = demo_gateway.set_up_gateway(
                there, servers, sold, listen, has_second=has_second, behind_ns=behind_ns
            )
            settings = console.with_options(settings, pages, there)
            asyncio.run(demo_gateway.serve(settings, demo, ready))
    except (ClusterError, OSError) as error:
        advice = "" if isinstance(error, OSError) else f"See node.log in {where / 'node-1'}."
        raise CommandFailed(f"{error_text(error)}.", advice=advice) from error


def _load_model_prices(
    model: str, prices: Path | None, market: place.DevMarket, *, with_samples: bool
) -> tuple[dict[str, dict[str, str]], str]:
    """Returns the prices of the models to sell, and the model for the examples."""
    default = {model or demo_gateway.MODEL: demo_gateway.PRICES}
    default |= demo_gateway.SAMPLE_PRICES if with_samples else {}
    is_restart = (market.gateway / FILE_NAME).exists()
    sold = read_prices(prices, place.UNIT, is_restart=is_restart) if prices else default
    # the first model with an output price
    first = model or max(sold, key=lambda each: "output" in sold[each])
    if first not in sold:
        raise InvalidArgument(f"{prices} has no price for {first}.")
    return sold, first


def _parse_servers(
    upstream: str, secret: str, providers: list[str], *, has_model: bool
) -> demo_gateway.ModelServerOptions:
    """Validates the options that name model servers."""
    if providers and (upstream or secret):
        raise InvalidArgument(
            f"--provider cannot be combined with {'--upstream' if upstream else '--upstream-key'}.",
            advice="Pass each server as --provider NAME=URL, or a single one as --upstream.",
        )
    if (upstream or providers) and not has_model:
        raise InvalidArgument(
            f"{'--upstream' if upstream else '--provider'} requires a model to sell.",
            advice="Pass either --model or --prices.",
        )
    urls: dict[str, str] = {}
    for name, _, url in (each.partition("=") for each in providers):
        if not (url and re.fullmatch("[a-z][a-z0-9-]{0,30}", name)):
            raise InvalidArgument(
                f"Invalid --provider: {name!r}. Expected NAME=URL, such as "
                "lab-a=http://127.0.0.1:8000/v1.",
                advice="A name starts with a letter, and has at most 31 lowercase letters, digits "
                "and dashes.",
            )
        if name in urls or name in place.RESERVED_NAMES:
            problem = "is given twice" if name in urls else "is reserved"
            raise InvalidArgument(
                f"Invalid --provider: the name {name} {problem}.", advice="Choose another name."
            )
        urls[name] = _checked_url(url, f"--provider {name}")
    return demo_gateway.ModelServerOptions(
        upstream and _checked_url(upstream, "--upstream"), secret, urls
    )


def _checked_url(url: str, option: str) -> str:
    try:
        return validate_settings(Route, {"upstream": url, "max_output": 0}, option).upstream
    except ConfigurationError:
        raise InvalidArgument(  # without the value, which can contain a password
            f"Invalid URL for {option}. Expected an address such as http://127.0.0.1:8000/v1, "
            "without a query or credentials."
        ) from None


def _startup_message(
    facts: dict[str, str],
    links: dict[str, str],
    prices: dict[str, str],
    directory: Path,
    names: list[str],
    *,
    has_second: bool,
) -> str:
    """Formats the startup message with the gateway's URL, API key, providers and prices."""
    choice = ""
    if names:
        listed = f"{place.SHOP}, and {names[0]} at twice the price"
        choice = f"Providers: {listed if has_second else ', '.join(names)}.\n"
    return _WORDS.format(
        **facts,
        customer=place.CUSTOMER,
        providers=choice,
        links="".join(f"{role:9} {url}\n" for role, url in links.items()),
        code_amount=console.CODE_USD,
        unit=place.UNIT,
        prices=", ".join(f"{meter} {price} {place.UNIT}" for meter, price in prices.items()),
        directory=directory,
    )
