"""The two gRPC calls that prepare etcd for the profiles of reads, without its generated code."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

import grpc

from tallystick_loadtests.baselines.programs import ANSWER_TIMEOUT_S
from tallystick_loadtests.errors import PeerFailedError
from tallystick_loadtests.profiles import WATCHED_ACCOUNTS, WATCHERS

# Each channel gets a connection of its own.
_OPTIONS: Final = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))


def numbered_key(number: int) -> str:
    return f"key-{number:06}"


def put_keys(address: str, count: int, value_bytes: int) -> None:
    """Stores random values under the first `count` numbered keys."""
    with _reporting_errors(), grpc.insecure_channel(address, _OPTIONS) as channel:
        put: grpc.UnaryUnaryMultiCallable[bytes, bytes]
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        for number in range(count):
            key, value = numbered_key(number).encode(), os.urandom(value_bytes)
            put(_field(1, key) + _field(2, value), timeout=ANSWER_TIMEOUT_S)


@contextmanager
def idle_watches(address: str) -> Iterator[None]:
    """Keeps `WATCHERS` connections open, each watching `WATCHED_ACCOUNTS` idle keys."""
    with ExitStack() as stack:
        calls = []  # gRPC cancels a call that nothing refers to
        for watcher in range(WATCHERS):
            channel = stack.enter_context(grpc.insecure_channel(address, _OPTIONS))
            watch: grpc.StreamStreamMultiCallable[bytes, bytes]
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
            numbers = range(watcher * WATCHED_ACCOUNTS, (watcher + 1) * WATCHED_ACCOUNTS)
            call = watch(_field(1, _field(1, numbered_key(each).encode())) for each in numbers)
            with _reporting_errors():
                for _ in numbers:
                    next(call)  # confirms one watch
            calls.append(call)
        yield
        if not all(call.is_active() for call in calls):
            raise PeerFailedError("a watch of etcd ended early")


def _field(number: int, content: bytes) -> bytes:
    """Encodes a protobuf field of less than 16 KiB, with a length of two bytes."""
    return bytes((number << 3 | 2, len(content) & 127 | 128, len(content) >> 7)) + content


@contextmanager
def _reporting_errors() -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        raise PeerFailedError(f"a call to etcd failed: {error}") from error
