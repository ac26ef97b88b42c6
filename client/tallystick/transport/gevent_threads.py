"""Runs the SDK on native threads when gevent has monkey-patched `threading`.

After `gevent.monkey.patch_all()`, threads are greenlets that share one native thread. gRPC's thread
never yields, so as a greenlet it would hang the process. This module uses the unpatched originals
to run the event loop and gRPC on native threads.

Patched locks work only within one native thread, so none is shared with the event loop. Results are
delivered through a thread-safe watcher on the caller's hub, and the caller's future is touched only
from the caller's thread.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any, Final, TypeVar, TypeVarTuple

import grpc.aio

from tallystick.errors import ConfigurationError

_T = TypeVar("_T")
_Arguments = TypeVarTuple("_Arguments")
_STARTED: Final[list[bool]] = []  # non-empty once gRPC's thread has started
_IS_STARTING_GRPC: Final = ContextVar("is_starting_grpc", default=False)
_ADVICE: Final = (
    "Use native threads: gunicorn with -k gthread or uvicorn workers, or Celery with its prefork "
    "pool."
)


def is_patched() -> bool:
    """Whether gevent has monkey-patched `threading`.

    Raises:
        ConfigurationError: eventlet has patched it, which gRPC does not support.
    """
    eventlet = sys.modules.get("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise ConfigurationError("gRPC cannot run under eventlet's monkey patch.", advice=_ADVICE)
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def start_loop() -> asyncio.AbstractEventLoop:
    loop = _NativeThreadLoop(_get_unpatched("selectors", "DefaultSelector")())
    _start_thread(loop.run_forever)
    return loop


def start(coroutine: Coroutine[Any, Any, _T], loop: asyncio.AbstractEventLoop) -> "Future[_T]":
    """Runs a coroutine on `loop`, and returns a future that greenlets can wait on."""
    future: Future[_T] = Future()
    tasks: list[asyncio.Task[_T]] = []
    watcher = sys.modules["gevent"].get_hub().loop.async_()

    def begin() -> None:
        tasks.append(loop.create_task(coroutine))
        tasks[0].add_done_callback(lambda _: watcher.send())

    def deliver() -> None:
        watcher.stop()
        watcher.close()
        (task,) = tasks
        if not future.set_running_or_notify_cancel():
            return
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if error is None:
            future.set_result(task.result())
        else:
            future.set_exception(error)

    def end() -> None:
        tasks[0].cancel()

    def cancelled(done: "Future[_T]") -> None:
        if done.cancelled():
            loop.call_soon_threadsafe(end)

    watcher.start(deliver)
    future.add_done_callback(cancelled)
    loop.call_soon_threadsafe(begin)
    return future


async def run_in_thread(function: Callable[[], _T]) -> _T:
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[_T] = loop.create_future()
    results: list[_T] = []

    def finish(error: BaseException | None) -> None:
        if ended.cancelled():
            return
        if error is None:
            ended.set_result(results[0])
        else:
            ended.set_exception(error)

    def work() -> None:
        error: BaseException | None = None
        try:
            results.append(function())
        except BaseException as problem:  # noqa: BLE001 - the caller gets it
            error = problem
        loop.call_soon_threadsafe(finish, error)

    _start_thread(work)
    return await ended


def start_grpc() -> None:
    """Starts gRPC's poller on a native thread if gevent is active.

    Call it in an event loop before the first channel is opened. The thread is never stopped.

    Raises:
        ConfigurationError: gRPC cannot run in this process.
    """
    if not is_patched() or _STARTED:
        return
    cygrpc = sys.modules["grpc._cython.cygrpc"]
    if not hasattr(cygrpc, "threading"):
        raise ConfigurationError("gRPC cannot run under gevent's monkey patch.", advice=_ADVICE)
    token = _IS_STARTING_GRPC.set(True)
    cygrpc.threading = _ThreadingProxy()  # type: ignore[attr-defined]
    try:
        grpc.aio.init_grpc_aio()
    finally:
        cygrpc.threading = threading  # type: ignore[attr-defined]
        _IS_STARTING_GRPC.reset(token)
    _STARTED.append(True)


class _NativeThreadLoop(asyncio.SelectorEventLoop):
    """An event loop that runs blocking work on native threads, not on greenlets."""

    def run_in_executor(
        self, _executor: object, func: Callable[[*_Arguments], _T], *args: *_Arguments
    ) -> "asyncio.Future[_T]":
        return self.create_task(run_in_thread(lambda: func(*args)))

    async def getaddrinfo(
        self,
        host: bytes | str | None,
        port: bytes | str | int | None,
        *,
        family: int = 0,
        type: int = 0,  # noqa: A002 - its name in asyncio
        proto: int = 0,
        flags: int = 0,
    ) -> Any:  # noqa: ANN401 - as `socket.getaddrinfo`
        """Resolves a host with the unpatched `getaddrinfo`, on a native thread.

        gevent's resolver would start a hub in each thread.
        """
        look_up = _get_unpatched("_socket", "getaddrinfo")
        return await run_in_thread(lambda: look_up(host, port, family, type, proto, flags))


class _ThreadingProxy:
    """The `threading` module, with a native `Thread` for the caller of `start_grpc` only.

    The program's other gRPC calls use the module at the same time, and must see no difference.
    """

    def __getattr__(self, name: str) -> object:
        if name == "Thread" and _IS_STARTING_GRPC.get():
            return _RealThread
        return getattr(threading, name)


class _RealThread:
    """A minimal replacement for `threading.Thread` that starts a native thread."""

    def __init__(self, target: Callable[[], object], *, daemon: bool) -> None:
        del daemon  # a bare thread never keeps the process alive
        self._target = target

    def start(self) -> None:
        _start_thread(self._target)


def _start_thread(work: Callable[[], object]) -> None:
    _get_unpatched("_thread", "start_new_thread")(work, ())


def _get_unpatched(module: str, name: str) -> Any:  # noqa: ANN401 - whatever gevent has kept
    return sys.modules["gevent.monkey"].get_original(module, name)
