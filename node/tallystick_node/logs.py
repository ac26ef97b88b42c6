"""The node's structured logging: one event per line on stderr, as JSON or text.

Events are for operators: role changes, rejections, alarms, starts and stops. Nothing is logged per
message or block; frequent events are counted in metrics. Keys, seeds and record contents are never
logged.
"""

import logging
import sys
from typing import Final

import structlog

from tallystick_node.config import LogSettings

_LEVELS: Final = logging.getLevelNamesMapping()


def configure_logs(settings: LogSettings, raft_id: int) -> None:
    """Sends log lines to stderr in the configured format, tagged with the Raft id."""
    renderers: list[structlog.typing.Processor] = (
        # The console renderer formats tracebacks itself. `repr` escapes control characters.
        [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()]
        if settings.format == "json"
        else [structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty(), repr_native_str=True)]
    )

    def name_node(
        _logger: object, _method: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        event["node"] = raft_id
        return event

    structlog.configure(
        processors=[
            name_node,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            *renderers,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(_LEVELS[settings.level.upper()]),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )
