"""A planted fault that needs coverage guidance to find: one 4-byte sequence out of 2^32.

A fuzzer that misses it for a minute is not using coverage, and would find nothing else.
"""


class PlantedFaultError(Exception):
    """The planted fault that the fuzzer must find."""


def run(data: bytes) -> None:
    if data[:1] != b"T":
        return
    if data[1:2] != b"S":
        return
    if data[2:3] != b"\x00":
        return
    if data[3:4] == b"\xfe":
        raise PlantedFaultError
