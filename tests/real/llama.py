"""Runs llama-server on loopback, and reads its token counts from its log.

The log is the tests' ground truth: it does not pass through the gateway, and it also covers what
responses leave out, namely further choices and cancelled requests.
"""

import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, TypeVar

import pytest

_T = TypeVar("_T")
BUILD = Path(__file__).resolve().parents[2] / ".build/real"
CONTEXT_TOKENS = 2048  # per slot
CHAT_OPTIONS = (
    *("--model", BUILD / "chat.gguf", "--parallel", "2", "--ctx-size", str(2 * CONTEXT_TOKENS)),
    *("--chat-template-file", Path(__file__).with_name("tools.jinja"), "--temp", "0"),
)
EMBEDDING_OPTIONS = ("--model", BUILD / "embed.gguf", "--embeddings")

_LAUNCH = re.compile(r"task (\d+) \| processing task, is_child = (\d)")
_RELEASE = re.compile(r"task (\d+) \| stop processing: n_tokens = (\d+)")
_TIMING = re.compile(r"task (\d+) \| \nprompt eval time.*?(\d+) tokens.*\n +eval.*?(\d+) tokens")


class Usage(NamedTuple):
    uncached: int = 0
    cached: int = 0
    output: int = 0

    @property
    def prompt(self) -> int:
        return self.uncached + self.cached


class Task(NamedTuple):
    """One choice or one embedding input, as the server logged it."""

    is_extra_choice: bool  # it shares the prompt of another task
    context: int  # the prompt and all generated tokens but the last
    uncached: int | None  # None for an embedding or a cancelled task, as is `output`
    output: int | None


def total_usage(tasks: list[Task]) -> Usage:
    """Adds up completed generation tasks. A prompt counts once for all its choices."""
    first_choices = [task for task in tasks if not task.is_extra_choice]
    prompt = sum(task.context + 1 - task.output for task in first_choices)
    uncached = sum(task.uncached for task in first_choices)
    return Usage(uncached, prompt - uncached, sum(task.output for task in tasks))


def wait_for(condition: Callable[[], _T], what: str, timeout_s: float = 60) -> _T:
    """Polls until `condition` returns something true, and returns that."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"Timed out after {timeout_s} s waiting for {what}.")
        time.sleep(0.05)
    return result


@dataclass
class LlamaServer:
    url: str  # up to /v1
    log: Path
    process: subprocess.Popen
    _offset: int = 0

    def take_tasks(self, at_least: int = 1) -> list[Task]:
        """Waits until the server is idle, and returns the tasks since the previous call."""
        text = ""

        def is_idle() -> bool:
            nonlocal text
            text = self.log.read_text(errors="replace")[self._offset :]
            launched = {task for task, _ in _LAUNCH.findall(text)}
            return len(launched) >= at_least and launched <= dict(_RELEASE.findall(text)).keys()

        wait_for(is_idle, f"{at_least} finished tasks in {self.log}")
        self._offset += len(text)
        contexts = dict(_RELEASE.findall(text))
        counts = {task: (int(new), int(output)) for task, new, output in _TIMING.findall(text)}
        return [
            Task(is_child == "1", int(contexts[task]), *counts.get(task, (None, None)))
            for task, is_child in _LAUNCH.findall(text)
        ]

    def has_new_task(self) -> bool:
        """Whether a task has started since the last `take_tasks`."""
        return bool(_LAUNCH.search(self.log.read_text(errors="replace"), self._offset))


@contextmanager
def llama_server(log: Path, *options: str | Path) -> Iterator[LlamaServer]:
    program = os.environ.get("LLAMA_SERVER")
    if not program:
        pytest.fail("LLAMA_SERVER is not set. Run these tests with `make test-real`.")
    common = "--host 127.0.0.1 --port 0 --threads 1 --alias smol --offline --no-webui"
    with log.open("wb") as output:
        process = subprocess.Popen(
            [program, *common.split(), *options], stdout=output, stderr=output
        )

    def address() -> re.Match[str] | None:
        text = log.read_text(errors="replace")
        assert process.poll() is None, text
        return re.search(r"server is listening on (http://127\.0\.0\.1:\d+)", text)

    try:
        yield LlamaServer(wait_for(address, "llama-server to start")[1] + "/v1", log, process)
    finally:
        process.kill()
        process.wait()
