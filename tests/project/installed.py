"""Runs an installed `tallystick dev`, and pays for a call."""

import json
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def running_dev(programs: Path, directory: Path, variables: dict | None = None) -> Iterator[dict]:
    """Runs `tallystick dev`, and yields what it prints."""
    command = [programs / "tallystick", "dev", "--json", "--dir", "dev"]
    with subprocess.Popen(command, cwd=directory, env=variables, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())
        finally:
            process.terminate()
    assert process.returncode == 0


def paid_call(dev: dict) -> dict:
    body = {"model": dev["model"], "messages": [{"role": "user", "content": "Hello!"}]}
    headers = {"Authorization": f"Bearer {dev['api_key']}"}
    address = f"{dev['base_url']}/chat/completions"
    request = urllib.request.Request(address, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)
