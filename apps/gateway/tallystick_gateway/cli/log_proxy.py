"""`tallystick log-proxy`: writes the request log of any model server."""

import asyncio
import signal
from pathlib import Path
from typing import Annotated

import typer

from tallystick import InvalidArgument
from tallystick.texts.settings_files import Address, Section, validate_settings
from tallystick_gateway.log_proxy import running

app = typer.Typer()


class _Options(Section):
    listen: Address


@app.command()
def log_proxy(
    upstream: Annotated[
        str, typer.Option(help="The model server's base URL, such as http://HOST:PORT/v1.")
    ],
    listen: Annotated[str, typer.Option(help="The address for the hub.")] = "127.0.0.1:8001",
    log: Annotated[Path, typer.Option(help="The file to append to.")] = Path("requests.jsonl"),
) -> None:
    """Forward a hub's calls to your model server, and log them for `tallystick reconcile`.

    Logs each call's ID, model and token counts, but never prompts, responses or keys.
    """
    validate_settings(_Options, {"listen": listen}, "The options")
    if not upstream.startswith(("http://", "https://")) or not upstream.rstrip("/").endswith("/v1"):
        raise InvalidArgument(
            f"Invalid --upstream: {upstream!r}.", advice="Expected http://HOST:PORT/v1."
        )
    try:
        asyncio.run(_serve(upstream, listen, log))
    except OSError as error:
        raise InvalidArgument(
            f"Cannot use {error.filename or listen}: {error.strerror}.",
            advice="Check --log and --listen.",
        ) from error


async def _serve(upstream: str, listen: str, log: Path) -> None:
    (host, _, port), stop = listen.rpartition(":"), asyncio.Event()
    for each in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(each, stop.set)
    async with running(upstream, host.strip("[]"), int(port), log) as bound:
        typer.echo(f"Listening on http://{host}:{bound}/v1, and logging to {log}.")
        await stop.wait()
