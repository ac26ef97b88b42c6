"""Why a model server fails a valid call. Each cause has its own cure."""

from enum import Enum, auto
from typing import Final


class ServerFault(Enum):
    UNREACHABLE = auto()
    TLS = auto()
    TIMEOUT = auto()
    STALL = auto()  # a timeout that a running call may have caused
    CAP = auto()  # it serves the same call with a low output cap
    KEY = auto()
    CREDIT = auto()
    ACCESS = auto()  # any other restriction of the account
    BUSY = auto()
    NO_MODEL = auto()
    REFUSED = auto()
    FAILED = auto()
    BAD_RESPONSE = auto()


SILENT_FAULTS: Final = frozenset({ServerFault.TIMEOUT, ServerFault.STALL})


class VendorLimit(Enum):
    """What an exceeded limit counts, according to the text of the vendor's error."""

    UNKNOWN = auto()
    OUTPUT = auto()  # tokens, including the output cap
    INPUT = auto()  # requests or input tokens, so a lower cap does not help
