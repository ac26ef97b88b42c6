"""Kills nodes of a loaded cluster with SIGKILL and checks that nothing acknowledged is lost.

    python -m tests.campaign --kills 30

Workers (clients.py) submit single-transfer envelopes and resend the same bytes to any node until
the outcome is known. A witness (tallystick_demo/acknowledgements.py) records all responses outside
the nodes, and workers deliberately resend some decided envelopes. Meanwhile the nemesis
(nemesis.py) waits for a number of acknowledgements, kills a node at a random moment (the leader
every second time, finally all nodes at once), sometimes kills it again during recovery, and
restarts it. At the end all nodes are stopped, and their stores must show
(tallystick_demo/log_replay.py):

1. every acknowledged envelope was executed exactly once in every node's log, with the sequence
   number, timestamp and results that the client received;
2. all nodes have the same log, and replaying each gives the state digest that all nodes reported;
3. no client ever received two different outcomes for one id;
4. an envelope first sent after an acknowledgement has a higher sequence number than it.

All of this traffic is valid, so a rejection also counts as a fault.

    python -m tests.campaign --operations 30

runs operator actions instead of kills (operations.py). With `--archive`, the nodes delete old log
meanwhile (archive_operations.py).
"""

import argparse
import json
import logging
import os
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path

from tests.ageing.__main__ import run_with_clock
from tests.campaign.changes import run_changes
from tests.campaign.operations import run_operations
from tests.campaign.operator_actions import ACTIONS
from tests.campaign.run import ClientKind, run_campaign


def main() -> int:
    """Runs a campaign; returns the process's exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.campaign",
        description="Kill nodes of a loaded cluster; nothing acknowledged may be lost.",
    )
    parser.add_argument("--kills", type=int, default=30)
    parser.add_argument("--between", type=int, default=500, help="acknowledgements between kills")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--client", type=ClientKind, choices=list(ClientKind), default="raw")
    parser.add_argument(
        "--changes", action="store_true", help="nodes join and leave; each kill comes meanwhile"
    )
    parser.add_argument("--operations", type=int, help="run this many operator actions instead")
    parser.add_argument("--only", nargs="+", choices=ACTIONS, default=ACTIONS, help="which actions")
    parser.add_argument("--archive", action="store_true", help="with --operations: delete old log")
    parser.add_argument("--dir", type=Path, help="where; a new directory here by default")
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    directory = arguments.dir or Path(tempfile.mkdtemp(prefix="tallystick-kill-", dir=Path.cwd()))
    if arguments.operations:
        count, seed = arguments.operations, arguments.seed
        if arguments.archive:
            directory.mkdir(exist_ok=True)
            module = "tests.campaign.archive_operations"
            return run_with_clock(directory.resolve(), module, count, seed, *arguments.only)
        result = run_operations(directory, count=count, seed=seed, deck=arguments.only)
        sys.stdout.write(json.dumps(asdict(result), indent=2) + os.linesep)
        return 1 if result.faults else 0
    if arguments.changes:
        findings = run_changes(directory, kills=arguments.kills, seed=arguments.seed)
    else:
        findings = run_campaign(
            directory,
            kills=arguments.kills,
            between=arguments.between,
            seed=arguments.seed,
            client=arguments.client,
        )
    sys.stdout.write(findings.as_json() + os.linesep)
    return 1 if findings.faults else 0


if __name__ == "__main__":
    raise SystemExit(main())
