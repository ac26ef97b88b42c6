"""Checks the fuzzer's kernel inputs against the specification.

A coverage-guided fuzzer finds inputs for the kernel's rarest branches. Both implementations apply
the same blocks and must agree on results, effects, leaf hashes and state digest, because any
difference would fork a ledger.

For each input, the native target `kernel` writes how many blocks of `tests/vectors/execution.json`
come first, then the input's blocks. The vector blocks are applied once, and each input is checked
in a forked child process, one per processor at a time.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

from tests.differential.campaign import DisagreementError, agreed
from tests.differential.engines import KernelEngine, SpecEngine
from tests.differential.invariants import Invariants

STORY: Final = Path(__file__).parents[1] / "vectors" / "execution.json"
TARGET: Final = "kernel"
# The environment variable with the target's output path.
VARIABLE: Final = "TALLYSTICK_BLOCKS"

Blocks = tuple[bytes, ...]


def blocks_of(command: Sequence[str], inputs: Iterable[Path]) -> dict[int, list[Blocks]]:
    """Returns the blocks that the target generates from inputs, in the format of `read`.

    Args:
        command: The command that starts the target.
        inputs: Input files, or directories of them.
    """
    with tempfile.TemporaryDirectory() as directory:
        written = Path(directory) / "blocks"
        subprocess.run(
            [*command, "-runs=0", *map(str, inputs)],
            env=os.environ | {VARIABLE: str(written)},
            capture_output=True,
            check=True,
        )
        return read(written)


def read(path: Path) -> dict[int, list[Blocks]]:
    """Returns the recorded blocks, grouped by the number of vector blocks before them."""
    found = defaultdict(list)
    for line in path.read_text(encoding="ascii").splitlines():
        place, *blocks = line.split()
        found[int(place)].append(tuple(map(bytes.fromhex, blocks)))
    return found


def some(found: dict[int, list[Blocks]], at_most: int) -> dict[int, list[Blocks]]:
    """Returns a deterministic, evenly spread sample of limited size."""
    everything = [(place, blocks) for place, several in found.items() for blocks in several]
    step = -(-len(everything) // at_most) or 1
    chosen = defaultdict(list)
    for place, blocks in everything[::step]:
        chosen[place].append(blocks)
    return chosen


def disagreements(found: dict[int, list[Blocks]]) -> list[str]:
    """Returns one message for each input on which the two implementations disagree."""
    story = json.loads(STORY.read_text(encoding="utf-8"))
    genesis = bytes.fromhex(story["genesis"])
    spec, kernel = SpecEngine(genesis), KernelEngine(genesis)
    texts = []
    for place in range(len(story["blocks"]) + 1):
        waiting = iter(found.get(place, ()))
        while several := [*islice(waiting, os.cpu_count())]:
            answers = [_begin(spec, kernel, blocks) for blocks in several]
            wrong = filter(None, map(_answer, answers))
            texts += [f"after {place} blocks of the story: {text}" for text in wrong]
        if place < len(story["blocks"]):
            block = bytes.fromhex(story["blocks"][place]["data"])
            spec.apply(block)
            kernel.apply(block)
    return texts


def _begin(spec: SpecEngine, kernel: KernelEngine, blocks: Blocks) -> int:
    """Forks a child to check an input and returns where to read its result."""
    reader, writer = os.pipe()
    if not os.fork():
        text = "the child did not end well"
        try:
            text = _judge(spec, kernel, blocks)
        finally:
            os.write(writer, text.encode()[:4_000])
            os._exit(0)
    os.close(writer)
    return reader


def _answer(reader: int) -> str:
    """Returns a description of the engines' disagreement."""
    with os.fdopen(reader, "rb") as answer:
        text = answer.read().decode(errors="replace")
    os.wait()
    return text


def _judge(spec: SpecEngine, kernel: KernelEngine, blocks: Blocks) -> str:
    invariants = Invariants()
    for number, block in enumerate(blocks):
        try:
            agreed(spec, kernel, block, invariants)
        except DisagreementError as error:
            return f"block {number}: {error}"
        except ValueError as why:
            if not _is_refused(kernel, block):
                return f"block {number}: only the specification refuses it: {why}"
    return ""


def _is_refused(kernel: KernelEngine, block: bytes) -> bool:
    try:
        kernel.apply(block)
    except ValueError:
        return True
    return False


def main() -> int:
    """Checks the blocks in the file named on the command line."""
    found = read(Path(sys.argv[1]))
    texts = disagreements(found)
    print(*texts, sep="\n", end="\n" if texts else "")
    count = sum(map(len, found.values()))
    print(f"{count} inputs of the kept corpus: the specification disagrees about {len(texts)}")
    return 1 if texts or not count else 0


if __name__ == "__main__":
    sys.exit(main())
