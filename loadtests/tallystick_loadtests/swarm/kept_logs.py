"""Saves the logs of a failed load test from its temporary directory."""

import shutil
import sys
from pathlib import Path


def keep_logs(directory: Path) -> None:
    """Copies all logs and Locust's results to a new directory beside it, and prints its name."""
    kept = directory.with_name(f"{directory.name}-logs")
    for name in ("locust.log", "workers.log", "node.log", "statistics.json", "moved-*.json"):
        for log in directory.rglob(name):
            copy = kept / log.relative_to(directory)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(log, copy)
    if kept.exists():
        sys.stderr.write(f"locust: the logs are in {kept}\n")
