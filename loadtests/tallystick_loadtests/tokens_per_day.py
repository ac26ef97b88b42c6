"""Converts a request rate to LLM tokens per day.

A voucher or hold settles one request, whose token count the ledger does not know. To compare a rate
with real-world usage, each request is assumed to have the mean input plus output tokens of the
public trace in tallystick_demo (see its NOTICE.md).
"""

from dataclasses import dataclass
from statistics import fmean
from typing import Final

from tallystick_demo.data import TRACE_ROWS, load_usage

# A national total of 140 trillion tokens a day: the scale that a shared ledger must handle.
NATIONAL_TOKENS_PER_DAY: Final = 140e12
SECONDS_PER_DAY: Final = 86_400


@dataclass(frozen=True, slots=True)
class Tokens:
    """A rate of paid LLM requests, converted to tokens per day using the mean request size in
    Azure's LLM trace.

    `ratio` is `tokens_per_day` divided by `NATIONAL_TOKENS_PER_DAY`.
    """

    requests_per_s: float
    tokens_per_request: float
    tokens_per_day: float
    ratio: float


def mean_request_tokens() -> float:
    return fmean(usage.tokens for usage in load_usage(TRACE_ROWS))


def daily_tokens(requests_per_s: float) -> Tokens:
    """Converts requests per second to tokens per day, using the mean request size in Azure's LLM
    trace.
    """
    mean = mean_request_tokens()
    per_day = requests_per_s * mean * SECONDS_PER_DAY
    return Tokens(
        requests_per_s=round(requests_per_s, 1),
        tokens_per_request=round(mean, 1),
        tokens_per_day=round(per_day),
        ratio=round(per_day / NATIONAL_TOKENS_PER_DAY, 4),
    )
