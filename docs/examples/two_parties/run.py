"""Starts a ledger, a provider and a consumer, each with a directory and keys of its own.

Needs Tallystick with the extra `cluster`, and the packages fastapi, uvicorn and httpx.
"""

import argparse
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import tallystick as ts

HERE = Path(__file__).resolve().parent


def tallystick(directory: Path, command: str) -> None:
    program = Path(sys.executable).with_name("tallystick")
    subprocess.run(
        [program, *command.split()], cwd=directory, stdout=subprocess.DEVNULL, check=True
    )


def join(operator: Path, party: Path) -> str:
    """Invites a party, which creates its own key, and returns the ID of its new account."""
    tallystick(operator, f"principal invite {party.name}")
    tallystick(party, f"principal accept ../operator/{party.name}.invitation.json")
    tallystick(party, "account open --unit USD")
    with ts.Client.from_profile(party) as ledger:
        return ledger.accounts.get(f"{party.name}.usd").account.hex()


def set_up(operator: Path, provider: Path, consumer: Path) -> None:
    tallystick(operator, "cluster up --nodes 1")
    tallystick(operator, "principal new bank")
    tallystick(operator, "unit new USD --issuer bank")

    join(operator, provider)
    (provider / "prices.csv").write_text("model,input USD/1M,output USD/1M\necho,100,400\n")
    tallystick(provider, "card publish --from prices.csv --provider provider")

    account, api_key = join(operator, consumer), secrets.token_hex()
    tallystick(operator, f"issue {account} 10 USD -k bank")
    (provider / "customers.json").write_text(json.dumps({api_key: account}))
    (consumer / "api-key").write_text(api_key)

    print("Waiting for the rate card, which needs over a minute's notice.", flush=True)
    with ts.Client.from_profile(provider) as ledger:
        (card,) = ledger.cards(owner=ledger.principal)
    while time.time_ns() < card.effective_from_ns:
        time.sleep(0.2)


def main(stack: ExitStack, *, keeps_running: bool) -> None:
    root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="two-parties-")))
    operator, provider, consumer = (root / name for name in ("operator", "provider", "consumer"))
    for directory in (operator, provider, consumer):
        directory.mkdir()
    stack.callback(tallystick, operator, "cluster down")
    set_up(operator, provider, consumer)

    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
    options = f"--app-dir={HERE}", f"--fd={descriptor}", "--log-level=warning"
    command = sys.executable, "-m", "uvicorn", "provider:app", *options
    server = stack.enter_context(subprocess.Popen(command, cwd=provider, pass_fds=[descriptor]))
    stack.callback(server.terminate)

    subprocess.run([sys.executable, HERE / "consumer.py", url], cwd=consumer, check=True)
    if keeps_running:
        print(f"Serving at {url} until Ctrl-C. The parties' files are in {root}", flush=True)
        server.wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keep-running", action="store_true", help="serve until Ctrl-C")
    arguments = parser.parse_args()
    for variable in [name for name in os.environ if name.startswith("TALLYSTICK_")]:
        del os.environ[variable]  # it could select another ledger
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as cleanup:
        main(cleanup, keeps_running=arguments.keep_running)
