"""On PYTHONPATH, sets a process's wall clock ahead by the seconds in CLOCK_AHEAD_S."""

import os
import time

_AHEAD_S, _TIME, _TIME_NS = int(os.environ.get("CLOCK_AHEAD_S", "0")), time.time, time.time_ns
time.time = lambda: _TIME() + _AHEAD_S
time.time_ns = lambda: _TIME_NS() + _AHEAD_S * 10**9
