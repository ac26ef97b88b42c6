"""Runs Codex and Claude Code through the gateway, and checks what the ledger charged.

    python -m tests.real.agents --codex PATH --claude PATH

Each agent calls a tool in its first turn and then takes a second turn. The upstream is the fake
model server in its vLLM mode, because a prompt of 10,000 tokens takes llama-server minutes.

The program restarts itself in a network namespace that has only a loopback interface, and gives
each agent an empty home directory and environment. It needs Linux, `unshare` and `ip`.
"""

import argparse
import asyncio
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from tests.apps.gateway import fake_model
from tests.real.llama import Usage
from tests.real.shop import Shop, cost_nano, open_shop

CODEX_SETTINGS = """\
model = "fake"
model_provider = "tallystick"
check_for_update_on_startup = false
analytics.enabled = false
feedback.enabled = false
model_providers.tallystick = {{ name = "Tallystick", base_url = "{url}", env_key = "API_KEY" }}
"""
NOTE = "tally-ho"  # the content of the file that each agent reads with a tool


class Agent(NamedTuple):
    turns: list[list[str]]  # commands
    environment: dict[str, str]
    tool_call: tuple[str, dict[str, str]]


def codex(program: str, shop: Shop, home: Path) -> Agent:
    (home / ".codex").mkdir()
    (home / ".codex/config.toml").write_text(CODEX_SETTINGS.format(url=shop.url))
    run = [program, "exec", "--skip-git-repo-check"]
    turns = [[*run, "Read the note."], [*run, "resume", "--last", "Thank you."]]
    return Agent(turns, {"API_KEY": shop.api_key}, ("exec_command", {"cmd": "cat note.txt"}))


def claude(program: str, shop: Shop, home: Path) -> Agent:
    environment = {
        "ANTHROPIC_BASE_URL": shop.url.removesuffix("/v1"),
        "ANTHROPIC_API_KEY": shop.api_key,
        "ANTHROPIC_MODEL": "fake",
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
        "DISABLE_TELEMETRY": "1",
    }
    turns = [[program, "-p", "Read the note."], [program, "-p", "--continue", "Thank you."]]
    return Agent(turns, environment, ("Read", {"file_path": str(home / "note.txt")}))


async def check(agent: Agent, model: fake_model.FakeModel, shop: Shop, home: Path) -> str:
    """Runs both turns, and returns a summary."""
    (home / "note.txt").write_text(NOTE)
    model.asked.clear()
    model.tool_calls = (agent.tool_call,)

    async def call_the_tool_once() -> None:
        while not model.asked:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        model.tool_calls = ()

    once = asyncio.create_task(call_the_tool_once())
    environment = {"HOME": str(home), "PATH": os.environ["PATH"]} | agent.environment
    options = {"env": environment, "cwd": home, "input": "", "capture_output": True, "text": True}
    for command in agent.turns:
        result = await asyncio.to_thread(subprocess.run, command, timeout=120, **options)
        assert result.returncode == 0, result.stdout + result.stderr
        assert "w0 w1 w2" in result.stdout, result.stdout + result.stderr
    await once
    assert NOTE in str(model.asked[-1].body), "The tool's result did not reach the model."
    cached = sum(call.cached_tokens for call in model.asked)
    usage = Usage(sum(call.prompt_tokens for call in model.asked) - cached, cached, model.sent)
    charge = await asyncio.to_thread(shop.take_charge)
    assert charge == cost_nano(usage), (charge, usage)
    return f"{len(model.asked)} calls, {usage}, charged exactly {charge} nano-USD"


async def run_all(programs: dict[str, str], directory: Path) -> None:
    async with fake_model.running("vllm") as model:
        model.reasoning, model.cached_tokens, model.pause_s = 2, 1_000, 0.02
        opening = open_shop(directory / "ledger", fake=model.url)
        shop = await asyncio.to_thread(opening.__enter__)  # the fake has to answer meanwhile
        try:
            for name, program in programs.items():
                home = directory / name
                home.mkdir()
                agent = {"codex": codex, "claude": claude}[name](program, shop, home)
                print(f"{name}: {await check(agent, model, shop, home)}")
        finally:
            await asyncio.to_thread(opening.__exit__, None, None, None)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--codex", type=os.path.abspath, help="Path of the `codex` program.")
    parser.add_argument("--claude", type=os.path.abspath, help="Path of the `claude` program.")
    programs = {name: path for name, path in vars(parser.parse_args()).items() if path}
    if not programs:
        parser.error("Pass --codex, --claude or both.")
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        if os.environ.get("AGENTS_RESTARTED"):
            sys.exit("The new network namespace has interfaces other than lo.")
        isolate = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && "$@"']
        command = [*isolate, "sh", sys.executable, "-m", "tests.real.agents", *sys.argv[1:]]
        os.execvpe(command[0], command, {"PATH": os.environ["PATH"], "AGENTS_RESTARTED": "1"})
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run_all(programs, Path(directory)))


if __name__ == "__main__":
    main()
