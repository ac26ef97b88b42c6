"""Summarizes the latencies of demos and load tests."""

import statistics


def quantiles(latencies_ms: list[float]) -> dict[str, float]:
    """Returns the p50, p99, p99.9 and maximum of the latencies, in milliseconds.

    All values are 0 if the list is empty.
    """
    if len(latencies_ms) < 2:
        only = latencies_ms[0] if latencies_ms else 0.0
        return dict.fromkeys(("p50", "p99", "p99_9", "max"), round(only, 2))
    cuts = statistics.quantiles(latencies_ms, n=1000, method="inclusive")
    return {
        "p50": round(cuts[499], 2),
        "p99": round(cuts[989], 2),
        "p99_9": round(cuts[998], 2),
        "max": round(max(latencies_ms), 2),
    }
