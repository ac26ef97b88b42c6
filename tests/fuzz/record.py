"""Tracks how long each fuzz target has run across all campaigns.

`.build/fuzz/runs.jsonl` has a line for each run on this machine. `--keep` adds them to
`record.jsonl`, which is committed with the corpus, so the next campaign can continue on any
machine. `--report` prints `table`.
"""

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Self

RECORD: Final = Path(__file__).parent / "record.jsonl"


@dataclass(frozen=True, slots=True)
class Run:
    """Statistics for one run of a target, or for the sum of its runs.

    Attributes:
        target: The target's name.
        engine: `rust` or `python`.
        cpu_seconds: CPU time. Wall time is misleading when targets run in parallel.
        executions: Number of inputs run.
        edges: Control-flow edges reached.
        found: Number of inputs that crashed the target.
        quiet_seconds: CPU time since the last new edge. If this is high, the target needs new
            seeds, not more time.
    """

    target: str
    engine: str
    cpu_seconds: int
    executions: int
    edges: int
    found: int
    quiet_seconds: int = 0

    def and_then(self, later: Self) -> Self:
        """Combines two runs of the same target."""
        is_new = later.edges > self.edges
        return type(self)(
            self.target,
            self.engine,
            self.cpu_seconds + later.cpu_seconds,
            self.executions + later.executions,
            max(self.edges, later.edges),
            self.found + later.found,
            later.quiet_seconds if is_new else self.quiet_seconds + later.cpu_seconds,
        )


def read(path: Path = RECORD) -> list[Run]:
    """Returns the runs in a file, or none if the file does not exist."""
    if not path.exists():
        return []
    return [Run(**json.loads(line)) for line in path.read_text(encoding="utf-8").splitlines()]


def append(path: Path, run: Run) -> None:
    with path.open("a", encoding="utf-8") as file:
        file.write(json.dumps(asdict(run)) + "\n")


def total(runs: Iterable[Run]) -> dict[str, Run]:
    """Returns the sum of each target's runs, by target name."""
    totals: dict[str, Run] = {}
    for run in runs:
        before = totals.get(run.target)
        totals[run.target] = run if before is None else before.and_then(run)
    return dict(sorted(totals.items()))


def absorb(path: Path) -> None:
    """Moves the runs in a file into the record."""
    runs = total([*read(), *read(path)])
    RECORD.write_text(
        "".join(json.dumps(asdict(run)) + "\n" for run in runs.values()), encoding="utf-8"
    )
    path.unlink(missing_ok=True)


def table(runs: Iterable[Run]) -> str:
    """Returns the totals as a Markdown table."""
    lines = [
        "| target | engine | hours of a processor | since a new edge | inputs | edges | found |",
        "|---|---|---|---|---|---|---|",
    ]
    lines += [
        f"| `{run.target}` | {run.engine} | {run.cpu_seconds / 3600:.2f} |"
        f" {run.quiet_seconds / 3600:.2f} | {run.executions:,} | {run.edges:,} | {run.found} |"
        for run in total(runs).values()
    ]
    return "\n".join(lines)
