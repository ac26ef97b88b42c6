"""``python -m tallystick_node DIRECTORY`` runs one node until SIGTERM or SIGINT."""

import gc
import sys
from pathlib import Path

from tallystick_node.errors import NodeError, TemporaryStartError, describe_failed_start
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.process_setup import restart_with_environment


def main() -> int:
    if len(sys.argv) != 2:
        sys.stderr.write("usage: python -m tallystick_node DIRECTORY\n")
        return ExitCode.USAGE
    restart_with_environment()
    gc.disable()  # Imports create no garbage, and collection would take a tenth of their time.
    import tallystick_node.structlog_without_rich  # noqa: F401, PLC0415
    from tallystick_node.process import run_node  # noqa: PLC0415 - takes seconds, so last

    gc.freeze()
    gc.enable()
    directory = Path(sys.argv[1])
    try:
        run_node(directory)
    except NodeError as error:
        sys.stderr.write(f"tallystick node: {describe_failed_start(error, directory)}\n")
        return ExitCode.TEMPORARY if isinstance(error, TemporaryStartError) else ExitCode.REFUSED
    return ExitCode.OK


if __name__ == "__main__":
    raise SystemExit(main())
