"""Runs coding agents, each with an empty home and environment, and without telemetry.

`settings` is what the console prints for the program.
"""

import json
import os
import pty
import re
import select
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

from tests.agents import mcp_server
from tests.agents.vendor import SUBTASK

PROGRAMS = Path(__file__).parents[2] / ".build/agents/node_modules/.bin"
NOTE = "tally-ho"  # the content of the file that each agent reads


class Program:
    model = ""  # empty for the program's default

    def __init__(self, home, settings, api_key):
        interfaces = [name for _, name in socket.if_nameindex()]
        assert interfaces == ["lo"], "Run `make test-agents`, which isolates the programs."
        self.home, self.settings, self.api_key = home, settings, api_key
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir()
        (home / "note.txt").write_text(NOTE)

    @property
    def _environment(self):
        return {
            "HOME": str(self.home),
            "PATH": f"{PROGRAMS}:{os.environ['PATH']}",
            "TALLYSTICK_API_KEY": self.api_key,
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "DISABLE_TELEMETRY": "1",
        }

    def _run_in_terminal(self, *command, until):
        """Returns what the program has shown once `until` is true, or after a minute."""
        screen, terminal = pty.openpty()
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
        environment = self._environment | {"TERM": "xterm"}
        shown, end = b"", time.monotonic() + 60
        with subprocess.Popen(command, env=environment, cwd=self.home, **streams) as process:
            while not until() and process.poll() is None and time.monotonic() < end:
                if select.select([screen], [], [], 0.2)[0]:
                    shown += os.read(screen, 1 << 16)
            process.kill()
        os.close(screen)
        os.close(terminal)
        return re.sub(r"\x1b\[[0-9;?<>=]*[a-zA-Z]", " ", shown.decode(errors="replace"))

    def _run(self, *command):
        done = subprocess.run(
            command,
            env=self._environment,
            cwd=self.home,
            input="",
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        return done.stdout + done.stderr


def _function(name, namespace=None, **arguments):
    call = {"type": "function_call", "name": name, "arguments": json.dumps(arguments)}
    return call | ({"namespace": namespace} if namespace else {})


def _code(call):
    return {"type": "custom_tool_call", "name": "exec", "input": f"text(await tools.{call})"}


def _search(query):
    return {"type": "tool_search_call", "execution": "client", "arguments": {"query": query}}


class Codex(Program):
    snippet = "Codex"
    cure = "Add funds"

    @staticmethod
    def without_model(settings):
        return re.sub(r"(?m)^model = .*", "", settings)

    @staticmethod
    def listing(model):
        return {"id": model, "object": "model"}

    def ask(self, *words):
        lines = (
            "check_for_update_on_startup = false",
            "analytics.enabled = false",
            "feedback.enabled = false",
            self.settings,
            "[mcp_servers.stick]",
            f"command = '{sys.executable}'",
            f"args = ['{mcp_server.__file__}']",
            "required = true",
        )
        (self.home / ".codex").mkdir(exist_ok=True)
        (self.home / ".codex/config.toml").write_text("\n".join(lines))
        return self._run("codex", "exec", "--skip-git-repo-check", *words)

    def compact_and_ask(self, prompt):
        return self.ask("-c", "model_auto_compact_token_limit=5000", "resume", "--last", prompt)

    def script(self):
        return [
            _code('exec_command({cmd: "cat note.txt"})'),
            _code("mcp__stick__notches({})"),
            _function(
                "spawn_agent",
                "collaboration",
                task_name="measure",
                message=SUBTASK,
                fork_turns="none",
            ),
            _function("wait_agent", "collaboration"),
        ]


class CodexWithToolSearch(Codex):
    model = "gpt-5.5"

    def script(self):
        def wait(request):
            agent = re.findall(r"agent_id\W+([0-9a-f-]{36})", request)
            return _function("wait_agent", "multi_agent_v1", targets=agent)

        return [
            _function("exec_command", cmd="cat note.txt"),
            _search("notches"),
            _function("notches", "mcp__stick"),
            _search("spawn_agent"),
            _function("spawn_agent", "multi_agent_v1", message=SUBTASK),
            wait,
        ]


class ClaudeCode(Program):
    snippet = "Claude Code"
    cure = "CLAUDE_CODE_MAX_OUTPUT_TOKENS="

    @staticmethod
    def without_model(settings):
        return re.sub(r".*_MODEL=.*| --model .*", "", settings)

    @staticmethod
    def listing(model):
        return {"id": model, "type": "model", "max_tokens": 128_000, "max_input_tokens": 10**6}

    def ask(self, *words):
        server = {"command": sys.executable, "args": [mcp_server.__file__]}
        mcp = "--mcp-config", json.dumps({"mcpServers": {"stick": server}})
        allowed = "--allowedTools", "mcp__stick__notches"
        return self._run("bash", "-c", f'{self.settings} "$@"', "-", "-p", *words, *mcp, *allowed)

    def ask_interactively(self, prompt, until):
        """Starts the program in a folder that it already trusts, and presses no key."""
        folder = {str(self.home): {"hasTrustDialogAccepted": True}}
        state = {"hasCompletedOnboarding": True, "projects": folder}
        (self.home / ".claude.json").write_text(json.dumps(state))
        script = re.sub(r"(?m)^claude\b", "exec claude", self.settings)
        return self._run_in_terminal("bash", "-c", f'{script} "$@"', "-", prompt, until=until)

    def compact_and_ask(self, prompt):
        return self.ask("--continue", "/compact") + self.ask("--continue", prompt)

    def script(self):
        task = {"description": "Measure", "prompt": SUBTASK, "run_in_background": False}
        return [
            {"name": "Read", "input": {"file_path": str(self.home / "note.txt")}},
            {"name": "ToolSearch", "input": {"query": "select:mcp__stick__notches"}},
            {"name": "mcp__stick__notches", "input": {}},
            {"name": "Agent", "input": task | {"model": "haiku"}},
        ]


class QwenCode(Program):
    """`settings` is the gateway's base URL."""

    model = "qwen3-coder-plus"

    def ask(self, *words):
        settings = {
            "general": {"enableAutoUpdate": False},
            "privacy": {"usageStatisticsEnabled": False},
            "telemetry": {"enabled": False},
        }
        (self.home / ".qwen").mkdir(exist_ok=True)
        (self.home / ".qwen/settings.json").write_text(json.dumps(settings))
        server = "--openai-base-url", self.settings, "--openai-api-key", self.api_key
        return self._run("qwen", "--auth-type", "openai", *server, "-m", self.model, "-p", *words)
