"""Signing, as clients need it: thousands of small envelopes a second."""

from collections.abc import Sequence
from typing import final

@final
class Sealer:
    """An Ed25519 key that signs. The signatures are those of RFC 8032, as libsodium makes them.

    Args:
        seed: 32 secret bytes.

    Raises:
        ValueError: Not 32 bytes.
    """

    def __new__(cls, seed: bytes) -> Sealer: ...
    def sign(self, message: bytes) -> bytes:
        """Returns the 64 bytes of a signature."""

    def seal(
        self,
        ledger_id: bytes,
        envelope_id: bytes,
        valid_until_ns: int,
        records: bytes,
        atomic: bool,
        /,
    ) -> bytes:
        """Returns an envelope: header, signature and records (format.md section 5).

        Raises:
            ValueError: An id has another length, or these are not 1 to 8,190 records.
            OverflowError: `valid_until_ns` is no u64.
        """

def seal_all(
    wanted: Sequence[tuple[Sealer, bytes, bytes, int, bytes, bool]], threads: int, /
) -> list[bytes]:
    """What `Sealer.seal` returns for each, without the GIL.

    Args:
        wanted: The key, and its arguments.
        threads: How many may share the work.

    Raises:
        ValueError, OverflowError: As `Sealer.seal`, for any of them.
    """

@final
class SealingThread:
    """A thread that seals envelopes without the GIL. It ends with this object."""

    def __new__(cls) -> SealingThread: ...
    def begin(self, wanted: Sequence[tuple[Sealer, bytes, bytes, int, bytes, bool]], /) -> Sealing:
        """Has it begin what `seal_all` does, with a copy of the records.

        Raises:
            ValueError, OverflowError: As `Sealer.seal`; of records, `finish` tells.
        """

@final
class Sealing:
    """Envelopes that a `SealingThread` was given."""

    def finish(self) -> list[bytes]:
        """Returns the envelopes. Never waits for that thread: it seals what is missing itself.

        Raises:
            ValueError: One of them has not 1 to 8,190 records.
        """
