"""The SDK's clock and sources of randomness, which tests can replace.

    client = AsyncClient(..., surroundings=Environment(now_ns, random_bytes, jitter))

Delays and timeouts use the running event loop's clock, so a simulation with a virtual-time loop is
deterministic. The only exceptions are CLI commands, temporary file names, and the wait for gRPC's
threads before a fork.
"""

import os
import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tallystick_proto.clock import PROCESS_CLOCK


@dataclass(frozen=True, slots=True)
class Environment:
    """The clock and the sources of randomness that a client uses.

    Attributes:
        now_ns: Returns wall-clock time in Unix nanoseconds, for envelope IDs and `valid_until`.
        random_bytes: Returns cryptographically secure random bytes, for nonces, IDs and keys.
        jitter: Returns a number in [0, 1) for retry delays. It need not be secure.
    """

    now_ns: Callable[[], int] = time.time_ns
    random_bytes: Callable[[int], bytes] = os.urandom
    jitter: Callable[[], float] = random.random


MACHINE: Final = Environment(now_ns=PROCESS_CLOCK.now_ns)
