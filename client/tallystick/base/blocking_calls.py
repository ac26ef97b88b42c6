"""Runs async methods on a background event loop for the blocking client.

All blocking clients in a process share one loop, so concurrent threads share a client's connections
and their envelopes are batched. The loop runs in a daemon thread. A forked child starts its own
(fork_safety.py), and under gevent it is a native thread (gevent_threads.py).

A blocking class lists the methods of its async counterpart, so type checkers, editors and `help()`
show the same signatures and docstrings:

    class BlockingStream(Blocking[SubmitStream]):
        drain = blocking(SubmitStream.drain)
"""

import asyncio
import inspect
import os
import sys
import threading
import warnings
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import closing
from functools import cache, wraps
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, TypeVar, get_args

from tallystick.reading.pagination import Paged
from tallystick.transport import gevent_threads
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.finalization import is_generator_closing
from tallystick.transport.fork_safety import running_loop

if TYPE_CHECKING:
    from concurrent.futures import Future

_Async_co = TypeVar("_Async_co", covariant=True)
_P = ParamSpec("_P")
_T = TypeVar("_T")

_LOOPS: Final[dict[int, asyncio.AbstractEventLoop]] = {}  # by process id
_CLEANUPS: Final = BackgroundTasks()
_LOCKS: Final = [threading.Lock()]  # replaced after a fork, where it might never be released


def _renew_lock() -> None:
    _LOCKS[0] = threading.Lock()


if hasattr(os, "register_at_fork"):  # Windows cannot fork
    os.register_at_fork(after_in_child=_renew_lock)


def background_loop() -> asyncio.AbstractEventLoop:
    """Returns this process's background event loop, starting it on first use."""
    if running := _LOOPS.get(os.getpid()):  # no lock, because the garbage collector may call this
        return running
    with _LOCKS[0]:
        loop = _LOOPS.get(os.getpid())
        if loop is None:
            if gevent_threads.is_patched():
                loop = gevent_threads.start_loop()
            else:
                loop = asyncio.new_event_loop()
                threading.Thread(target=loop.run_forever, name="tallystick", daemon=True).start()
            _LOOPS[os.getpid()] = loop
        return loop


def is_background_loop() -> bool:
    """Whether the caller runs on the background event loop. This takes no lock."""
    loop = running_loop()
    return loop is not None and loop is _LOOPS.get(os.getpid())


def start(coroutine: Coroutine[Any, Any, _T]) -> "Future[_T]":
    """Schedules a coroutine on the background event loop and returns its future."""
    loop = background_loop()
    if gevent_threads.is_patched():
        return gevent_threads.start(coroutine, loop)
    return asyncio.run_coroutine_threadsafe(coroutine, loop)


@cache
def _warn_once_of_blocking() -> None:
    if "ipykernel" not in sys.modules:  # a notebook runs every cell in an event loop
        message = "Client blocks the running event loop. Use AsyncClient in async code."
        warnings.warn(message, RuntimeWarning, stacklevel=4)


def run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Runs a coroutine on the background event loop and waits for its result.

    Raises:
        RuntimeError: Called from the background event loop, which would wait for itself.
    """
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        if loop is _LOOPS.get(os.getpid()):
            coroutine.close()
            raise RuntimeError(
                "cannot use a blocking client in a callback of the SDK: use AsyncClient instead"
            )
        _warn_once_of_blocking()
    future = start(coroutine)
    try:
        return future.result()
    except BaseException:
        future.cancel()  # for KeyboardInterrupt; otherwise the future is already done
        raise


def run_cleanup(
    coroutine: Coroutine[Any, Any, _T], wait: Callable[[Coroutine[Any, Any, _T]], _T] = run
) -> _T | None:
    """Runs a coroutine with `wait`, and returns its result.

    If a generator is being collected on the background loop, waiting would block that loop. The
    coroutine is then only started, and the result is None.
    """
    if not (is_generator_closing() and is_background_loop()):
        return wait(coroutine)
    asyncio.get_running_loop().call_soon_threadsafe(_CLEANUPS.start, coroutine, "Cleaning up")
    return None


class Blocking(Generic[_Async_co]):
    """Base class for blocking wrappers around async objects."""

    def __init__(self, async_object: _Async_co) -> None:
        self._async_object = async_object

    def __init_subclass__(cls, **more: object) -> None:
        """Names each wrapper after the blocking class, instead of the async one."""
        super().__init_subclass__(**more)
        for name, method in vars(cls).items():
            if inspect.isfunction(method) and hasattr(method, "__wrapped__"):
                method.__name__, method.__qualname__ = name, f"{cls.__qualname__}.{name}"


def blocking(
    method: Callable[Concatenate[_Async_co, _P], Coroutine[Any, Any, _T]],
) -> Callable[Concatenate[Blocking[_Async_co], _P], _T]:
    """Wraps an async method as a blocking method."""

    @wraps(method)
    def waiting(self: Blocking[_Async_co], /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return run(method(self._async_object, *args, **kwargs))

    return waiting


def iterates(
    method: Callable[Concatenate[_Async_co, _P], AsyncGenerator[_T, None]],
) -> Callable[Concatenate[Blocking[_Async_co], _P], Iterator[_T]]:
    """Wraps an async generator method as a method that returns an iterator."""

    @wraps(method)
    def iterating(
        self: Blocking[_Async_co], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> Iterator[_T]:
        return _iterate_blocking(method(self._async_object, *args, **kwargs))

    items = get_args(inspect.signature(method).return_annotation)[0]
    return set_return_type(GenericAlias(Iterator, items), iterating)


def set_return_type(kind: object, method: Callable[_P, _T]) -> Callable[_P, _T]:
    """Sets the return annotation in a method's signature to `kind`."""
    signature = inspect.signature(method)
    vars(method)["__signature__"] = signature.replace(return_annotation=kind)
    return method


def _iterate_blocking(items: AsyncGenerator[_T, None]) -> Generator[_T, None, None]:
    if isinstance(items, Paged):
        with closing(_iterate_blocking(items.pages)) as pages:
            for page in pages:
                yield from page
        return
    try:
        while True:
            try:
                item = run(as_coroutine(anext(items)))
            except StopAsyncIteration:
                return
            yield item
    finally:
        if not sys.is_finalizing():  # or the loop's thread has stopped, and would never respond
            run_cleanup(_close(items))


async def _close(items: AsyncGenerator[_T, None]) -> None:
    # After Ctrl-C, it is still running until its cancellation ends it.
    if not getattr(items, "ag_running", False):
        await items.aclose()


async def as_coroutine(awaitable: Awaitable[_T]) -> _T:
    return await awaitable
