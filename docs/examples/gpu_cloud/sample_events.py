"""Prints usage events that have just happened, as a queue would deliver them."""

import json
import time

NOW_NS = time.time_ns()


def event(key: str, customer: str, job: str, model: str, **usage: int) -> str:
    fields = {"id": key, "customer": customer, "job": job, "model": model, "usage": usage}
    return json.dumps(fields | {"ns": NOW_NS})


print(event("e1", "ann", "job-1", "h100", gpu_second=3_600))
print(event("e2", "ann", "job-1", "storage", gb_hour=7_300))
print(event("e1", "ann", "job-1", "h100", gpu_second=3_600))  # delivered twice
print(event("e3", "bob", "job-2", "h100", gpu_second=7_200))
print(event("e4", "carol", "job-3", "h100", gpu_second=72_000))  # beyond her overdraft
print(event("e5", "ann", "job-4", "a100", gpu_second=60))  # not on the price list
