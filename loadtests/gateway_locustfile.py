"""Locust load test that makes paid, streamed chat calls through a running gateway.

Usage:

    LOCUST_API_KEY=… locust -f loadtests/gateway_locustfile.py --headless -u 16 -t 30s
        -H http://127.0.0.1:8080 --model NAME --account acme.USD --ledger PROFILE --key acme

The calls cost real money. Afterwards, each charge on the ledger is compared with the cost that the
gateway reported, and Locust exits with 1 if they differ. See loadtests/README.md.
"""

import json
import subprocess
import sys
import time
from collections.abc import Iterable
from dataclasses import asdict
from functools import partial
from typing import Any, Final, NoReturn

from locust import HttpUser, events, task
from locust.exception import StopTest
from requests import RequestException

from tallystick_loadtests.swarm import charges
from tallystick_loadtests.swarm.empty_runs import require_requests
from tallystick_loadtests.swarm.graceful_stop import stop_gracefully
from tallystick_loadtests.swarm.whole_runs import counting_interruption, report_whole_run

# How long running calls may take to finish when the test ends, unless --stop-timeout is given.
STOP_TIMEOUT_S: Final = 60
READ_TIMEOUT_S: Final = 120
CALLS: Final = charges.ObservedCalls()


class GatewayUser(HttpUser):
    """A Locust user that makes one streamed call after another."""

    @task
    def chat(self) -> None:
        with counting_interruption(self.environment, "POST", "chat"):
            self._call()

    def _call(self) -> None:
        """Makes a call, and reports the time until its end to Locust."""
        options = self.environment.parsed_options
        body = {
            "model": options.model,
            "messages": [{"role": "user", "content": options.prompt}],
            "max_tokens": options.max_tokens,
            "stream": True,
        }
        started_s = time.perf_counter()
        CALLS.unanswered += 1
        with self.client.post(
            self.environment.chat_url,
            name="chat",
            json=body,
            headers={"Authorization": f"Bearer {options.api_key}"},
            timeout=READ_TIMEOUT_S,
            allow_redirects=False,
            stream=True,
            catch_response=True,
        ) as response:
            if not response.status_code:
                return  # Locust reports the connection error
            CALLS.unanswered -= 1
            if hold := response.headers.get("x-tallystick-hold", ""):
                CALLS.costs[hold] = None
            try:
                if response.status_code != 200:
                    response.failure(f"{response.status_code} {response.text[:200]}")
                elif problem := self._read(response.iter_lines(None), hold, started_s):
                    response.failure(problem)
            except (RequestException, ValueError) as error:
                response.failure(f"the stream broke off: {type(error).__name__}")
            response.request_meta["response_time"] = (time.perf_counter() - started_s) * 1_000

    def _read(self, lines: Iterable[bytes], hold: str, started_s: float) -> str:
        """Reads a stream's events, records its cost, and returns what went wrong, if anything."""
        problem, is_first = "", True
        for line in (each for each in lines if each.startswith(b"data: {")):
            if is_first:  # not a request event, which Locust would add to its total rate
                took_ms = (time.perf_counter() - started_s) * 1_000
                self.environment.stats.get("first token", "SSE").log(round(took_ms), 0)
                is_first = False
            event = json.loads(line.removeprefix(b"data: "))
            if "error" in event:
                problem = f"error in the stream: {event['error'].get('code')}"
            if details := event.get("tallystick"):
                CALLS.costs[hold] = details["cost"]
        return problem or ("" if CALLS.costs.get(hold) else "the stream ended without a cost")


def add_options(parser: Any) -> None:  # noqa: ANN401 - locust's own
    add = partial(parser.add_argument, include_in_web_ui=False)
    add("--api-key", env_var="LOCUST_API_KEY", is_secret=True, help="The customer's API key.")
    add("--model", help="Name of the model to call.")
    add("--prompt", default="Tell me a story.", help="Text of each request.")
    add("--max-tokens", type=int, default=64, help="Maximum output tokens per call.")
    add("--account", help="The account that the API key pays from. Nothing else may use it.")
    add("--ledger", help="The ledger's profile. Default: as for `tallystick`.")
    add("--key", help="A key that can read the account. Default: the profile's key.")


def begin(environment: Any) -> None:  # noqa: ANN401 - locust's own
    """Validates the options, and notes the ledger's position before any money is spent."""
    options = environment.parsed_options
    if options.master or options.worker:
        _refuse("this test runs in one process: for more load, start several, one per account")
    if not (options.host or "").startswith(("http://", "https://")):
        _refuse(f"invalid -H {options.host}: expected the gateway's URL")
    for name in ("api-key", "model", "account"):
        if not getattr(options, name.replace("-", "_")):
            _refuse(f"--{name} is required")
    environment.chat_url = f"{options.host.rstrip('/').removesuffix('/v1')}/v1/chat/completions"
    environment.stop_timeout = environment.stop_timeout or STOP_TIMEOUT_S
    command = [sys.executable, "-m", charges.__name__, options.account]
    command += [f"--profile={options.ledger}"] if options.ledger else []
    command += [f"--key={options.key}"] if options.key else []
    since = _run(command).strip()
    environment.events.test_start.add_listener(partial(_keep_host, options.host))
    environment.events.quit.add_listener(
        lambda **_: _run([*command, f"--since={since}"], json.dumps(asdict(CALLS)))
    )


def _keep_host(host: str, environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    """Stops the test if the web UI has changed the host, because the API key is for this one."""
    if environment.host != host:
        raise StopTest("the host cannot be changed in the web UI: restart with -H")


def _run(command: list[str], text: str = "") -> str:
    """Returns a command's output, or ends Locust if the command fails."""
    done = subprocess.run(
        command,
        input=text,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
        start_new_session=True,  # so that Ctrl-C does not reach it
    )
    if done.returncode:
        sys.exit(1)
    return done.stdout


def _refuse(message: str) -> NoReturn:
    sys.exit(f"locust: {message}")


events.init_command_line_parser.add_listener(add_options)
events.init.add_listener(report_whole_run)
stop_gracefully(prepare=begin)
events.init.add_listener(require_requests)
