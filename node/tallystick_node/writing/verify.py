"""Admission checks and batch signature verification on the leader.

One worker thread verifies for the pipeline. The core releases the GIL, and one large batch is
cheaper than several small ones. Small batches are verified on the event loop, because a thread
handoff costs more than a few signatures.

A *stranger* is a connection that has not sent a valid signature yet. Anyone can claim a registered
key and fill a message with thousands of invalid signatures, each ten times as expensive to verify
as to send. So a stranger's large message is first sampled at random, and if no sampled signature is
valid, the rest are skipped. A real key holder always passes.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tallystick_core import Admission, Kernel, verify_ed25519

from tallystick_ledger.encoding.envelope import HEADER, SIGNATURE_DOMAIN
from tallystick_ledger.limits import ENVELOPE_HEADER_BYTES, ENVELOPE_PREFIX_BYTES
from tallystick_ledger.signing.ed25519_zip215 import is_canonical_point
from tallystick_node.errors import AdmissionError
from tallystick_node.limits import FAST_PATH_VERIFY_BYTES, NEW_CONNECTION_SAMPLE, SMALL_VERIFY_BYTES

SEED_BYTES = 32
_KEY = HEADER.slice_of("signer")
_ENCODED_POINT = slice(0, 32)


@dataclass(frozen=True, slots=True)
class UnknownSigner:
    """The result of checking a message from a new connection.

    `bad` has the sampled envelopes if all their signatures were invalid. Otherwise it is empty, and
    `admission` is verified.
    """

    admission: Admission
    bad: tuple[int, ...]


class Verifier:
    """Admits messages and verifies their signatures, inline or on a thread.

    The checks change no state, so a panic in one only raises AdmissionError.
    """

    def __init__(
        self,
        kernel: Kernel,
        *,
        threads: int,
        entropy: Callable[[int], bytes],
        fast_path_threads: int = 1,
    ) -> None:
        """Creates a verifier that uses up to `threads` threads per batch, or `fast_path_threads` in
        `check_fast_path`.

        `entropy` must be unpredictable. An attacker who could predict the batch coefficients could
        make invalid signatures cancel out.
        """
        self.kernel = kernel
        self._threads = threads
        self._fast_path_threads = fast_path_threads
        self._entropy = entropy
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="verify")
        self.signatures_verified = 0

    def check(self, messages: list[bytes], now_ns: int) -> Admission:
        """Admits and batch-verifies messages on the calling thread.

        Each message is one or more concatenated envelopes. The result has a code for each envelope.
        """
        admission = self._admit(messages, now_ns)
        self._verify(admission)
        return admission

    async def check_batch(self, messages: list[bytes], now_ns: int, *, is_quiet: bool) -> Admission:
        """Checks a small batch inline, a medium one too if `is_quiet`, and others on the thread."""
        size = sum(map(len, messages))
        if size <= SMALL_VERIFY_BYTES:
            return self.check(messages, now_ns)
        if size <= FAST_PATH_VERIFY_BYTES and is_quiet:
            return await self.check_fast_path(messages, now_ns)
        return await self.check_in_thread(messages, now_ns)

    async def check_in_thread(self, messages: list[bytes], now_ns: int) -> Admission:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._executor, self.check, messages, now_ns)

    async def check_fast_path(self, messages: list[bytes], now_ns: int) -> Admission:
        """Admits and verifies messages like `check`, on the event loop unless they register keys.

        Key registrations take twenty times as long as payments, and can be resent at no cost.
        """
        admission = self._admit(messages, now_ns)
        if admission.registers_keys():
            loop = asyncio.get_running_loop()
            await loop.run_in_executor(self._executor, self._verify, admission)
        else:
            self._verify(admission, self._fast_path_threads)
        return admission

    def check_untrusted(self, message: bytes, now_ns: int) -> UnknownSigner:
        """Checks a new connection's message, stopping early if all sampled signatures are
        invalid.
        """
        admission = self._admit([message], now_ns)
        codes = memoryview(admission.codes(0)).cast("H")
        if admission.ok_count(0) > 2 * NEW_CONNECTION_SAMPLE:
            candidates = [number for number, code in enumerate(codes) if not code]
            drawn = {self._pick_random(candidates) for _ in range(NEW_CONNECTION_SAMPLE)}
            self.signatures_verified += len(drawn)
            if not any(has_valid_header_signature(admission.envelope(0, each)) for each in drawn):
                return UnknownSigner(admission, tuple(sorted(drawn)))
        self._verify(admission)
        return UnknownSigner(admission, ())

    async def check_untrusted_in_thread(self, message: bytes, now_ns: int) -> UnknownSigner:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._executor, self.check_untrusted, message, now_ns)

    def _pick_random(self, candidates: list[int]) -> int:
        """Returns an unpredictable choice from `candidates`."""
        return candidates[int.from_bytes(self._entropy(8), "little") % len(candidates)]

    def _admit(self, messages: list[bytes], now_ns: int) -> Admission:
        try:
            return self.kernel.admit(messages, now_ns)
        except BaseException as error:
            raise AdmissionError(repr(error)) from error

    def _verify(self, admission: Admission, threads: int = 0) -> None:
        seed = self._entropy(SEED_BYTES)
        try:
            self.signatures_verified += admission.verify(seed, threads or self._threads)
        except BaseException as error:
            raise AdmissionError(repr(error)) from error

    def close(self) -> None:
        """Waits for the running verification and stops the thread."""
        self._executor.shutdown(wait=True, cancel_futures=True)


def has_valid_header_signature(envelope: bytes) -> bool:
    """Returns whether one envelope's header signature is valid (format.md section 2)."""
    header = envelope[:ENVELOPE_HEADER_BYTES]
    signature = envelope[ENVELOPE_HEADER_BYTES:ENVELOPE_PREFIX_BYTES]
    return verify_ed25519(header[_KEY], SIGNATURE_DOMAIN + header, signature)


def signature_is_valid(key: bytes, message: bytes, signature: bytes) -> bool:
    """Returns whether an Ed25519 signature is valid. `key` must be canonical.

    The core requires S to be below the group order, and R to decompress.
    """
    return is_canonical_point(signature[_ENCODED_POINT]) and verify_ed25519(key, message, signature)
