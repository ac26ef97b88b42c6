"""Times a fixed CPU loop to measure the current speed of the CI machine.

Speed varies tenfold between machines, and threefold on one machine depending on its neighbours'
load. CI durations are only comparable together with this figure.
"""

import sys
import time

ROUNDS = 5_000_000


def seconds() -> float:
    """Returns the duration of the fixed loop in seconds."""
    start = time.perf_counter()
    total = 0
    for number in range(ROUNDS):
        total += number * number & 7
    return time.perf_counter() - start


if __name__ == "__main__":
    sys.stdout.write(f"{seconds():.2f}\n")
