"""Runs Ollama on loopback, with the chat model that llama-server has too."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import httpx
import psutil
from tests.real.llama import BUILD, wait_for

PROGRAM = BUILD / "ollama/bin/ollama"
MODEL = "smol"
CONTEXT_TOKENS = 512  # so that a prompt which exceeds it is still read quickly
_MODELFILE = f"""\
FROM {BUILD / "chat.gguf"}
PARAMETER num_ctx {CONTEXT_TOKENS}
PARAMETER num_thread 1
"""


class OllamaServer(NamedTuple):
    url: str  # up to /v1
    process: subprocess.Popen


@contextmanager
def ollama_server(home: Path, address: str) -> Iterator[OllamaServer]:
    """Starts a server whose model is not loaded yet. `home` keeps the model between starts."""
    variables = {"PATH": os.defpath, "HOME": home, "OLLAMA_HOST": address, "OLLAMA_NO_CLOUD": "1"}
    with (home / "ollama.log").open("ab") as log:
        process = subprocess.Popen([PROGRAM, "serve"], env=variables, stdout=log, stderr=log)

    def responds() -> bool:
        assert process.poll() is None, (home / "ollama.log").read_text()
        with suppress(httpx.TransportError):
            return httpx.get(f"http://{address}/api/version", trust_env=False).is_success
        return False

    try:
        wait_for(responds, "Ollama to start")
        if not (modelfile := home / "Modelfile").exists():
            modelfile.write_text(_MODELFILE)
            command = [PROGRAM, "create", MODEL, "--file", modelfile]
            subprocess.run(command, env=variables, check=True, capture_output=True)
        yield OllamaServer(f"http://{address}/v1", process)
    finally:
        if process.poll() is None:
            for runner in psutil.Process(process.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    runner.kill()
            process.kill()
        process.wait()
