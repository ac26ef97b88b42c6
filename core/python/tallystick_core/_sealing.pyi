"""Type stubs for building and signing envelopes."""

from collections.abc import Sequence
from typing import final

@final
class Sealer:
    """An Ed25519 signing key that builds signed envelopes.

    Signatures follow RFC 8032 and are identical to libsodium's.

    Args:
        seed: The 32-byte secret seed.

    Raises:
        ValueError: The seed is not 32 bytes long.
    """

    def __new__(cls, seed: bytes) -> Sealer: ...
    def sign(self, message: bytes) -> bytes:
        """Returns the Ed25519 signature of `message`."""

    def seal(
        self,
        ledger_id: bytes,
        envelope_id: bytes,
        valid_until_ns: int,
        records: bytes,
        atomic: bool,
        /,
    ) -> bytes:
        """Builds and signs an envelope that contains `records` (format.md section 5).

        Raises:
            ValueError: An ID has the wrong length, or `records` is not 1 to 8,190 whole records.
            OverflowError: `valid_until_ns` does not fit in a u64.
        """

def seal_all(
    wanted: Sequence[tuple[Sealer, bytes, bytes, int, bytes, bool]], threads: int, /
) -> list[bytes]:
    """Builds and signs several envelopes, with the GIL released.

    Args:
        wanted: For each envelope, a `Sealer` followed by the arguments of `Sealer.seal`.
        threads: Maximum number of threads.

    Raises:
        ValueError, OverflowError: As for `Sealer.seal`.
    """

@final
class SealingThread:
    """A thread that signs envelopes without the GIL. It stops when this object is freed."""

    def __new__(cls) -> SealingThread: ...
    def begin(self, wanted: Sequence[tuple[Sealer, bytes, bytes, int, bytes, bool]], /) -> Sealing:
        """Starts signing a batch of envelopes in the background.

        The records are copied.

        Raises:
            ValueError, OverflowError: As for `Sealer.seal`. `finish` reports invalid records.
        """

@final
class Sealing:
    """A batch of envelopes being signed in the background."""

    def finish(self) -> list[bytes]:
        """Returns the signed envelopes, signing any unfinished ones instead of waiting.

        Raises:
            ValueError: An envelope does not have 1 to 8,190 records.
        """
