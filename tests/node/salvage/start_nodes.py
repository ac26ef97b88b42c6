"""Starts and stops the node in each directory, and saves the outcome in its `outcome` file.

Each node gets a process of its own, because a node may exit. Forking saves the time for imports.
"""

import asyncio
import os
import sys
from pathlib import Path

from tests.node.history_tools import node_at

from tallystick_node.errors import NodeError, describe_failed_start


async def start(directory: Path) -> None:
    try:
        async with node_at(directory) as node:
            print(f"started at record {node.kernel.status().next_sequence - 1}", file=sys.stderr)
    except NodeError as error:
        print(describe_failed_start(error, directory), file=sys.stderr)


def main() -> None:
    for directory in map(Path, sys.argv[1:]):
        if not (child := os.fork()):
            with (directory / "outcome").open("w") as file:
                os.dup2(file.fileno(), sys.stderr.fileno())
            asyncio.run(start(directory))
            os._exit(0)
        os.waitpid(child, 0)


if __name__ == "__main__":
    main()
