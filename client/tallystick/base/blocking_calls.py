"""One event loop in a background thread, shared by all blocking clients of a process.

A blocking call hands its coroutine to the loop and waits. So many threads that call at the same
time share one client's connections, and their envelopes travel together, as asyncio tasks' do.
The thread is a daemon: it ends with the process. A forked child starts its own (forks.py), and
under gevent the thread is a real one (gevent_threads.py).

A blocking class names the methods of its asynchronous twin, and type checkers, editors and `help()`
see the same parameters and texts:

    class BlockingStream(Blocking[SubmitStream]):
        drain = waits(SubmitStream.drain)
"""

import asyncio
import inspect
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import closing
from functools import wraps
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, TypeVar, get_args

from tallystick.base.method_groups import name_methods
from tallystick.reading.pagination import Paged
from tallystick.transport import gevent_threads

if TYPE_CHECKING:
    from concurrent.futures import Future

_Twin_co = TypeVar("_Twin_co", covariant=True)
_P = ParamSpec("_P")
_T = TypeVar("_T")

_LOOPS: Final[dict[int, asyncio.AbstractEventLoop]] = {}  # by process id
_LOCKS: Final = [threading.Lock()]  # one, which a forked child replaces: nobody there releases it


def _renew_lock() -> None:
    _LOCKS[0] = threading.Lock()


os.register_at_fork(after_in_child=_renew_lock)


def background_loop() -> asyncio.AbstractEventLoop:
    """Returns this process's background loop; the first call starts it."""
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


def start(coroutine: Coroutine[Any, Any, _T]) -> "Future[_T]":
    """Runs a coroutine in the background loop; returns its future."""
    loop = background_loop()
    if gevent_threads.is_patched():
        return gevent_threads.start(coroutine, loop)
    return asyncio.run_coroutine_threadsafe(coroutine, loop)


async def call(function: Callable[[], None]) -> None:
    """Runs a caller's function in a thread of its own, from within the background loop."""
    await (
        gevent_threads.in_thread(function)
        if gevent_threads.is_patched()
        else asyncio.to_thread(function)
    )


def run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Runs a coroutine in the background loop and waits for it.

    Raises:
        RuntimeError: Called from an asyncio program's loop, which it would block.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        coroutine.close()
        raise RuntimeError("a blocking client inside an event loop: use AsyncClient there")
    future = start(coroutine)
    try:
        return future.result()
    except BaseException:
        future.cancel()  # of KeyboardInterrupt; else it is done
        raise


class Blocking(Generic[_Twin_co]):
    """An object for programs without an event loop, whose work an asynchronous twin does."""

    def __init__(self, twin: _Twin_co) -> None:
        self._twin = twin

    def __init_subclass__(cls, **more: object) -> None:
        """Names the methods as the class does, for `help()`."""
        super().__init_subclass__(**more)
        name_methods(cls)


def waits(
    method: Callable[Concatenate[_Twin_co, _P], Coroutine[Any, Any, _T]],
) -> Callable[Concatenate[Blocking[_Twin_co], _P], _T]:
    """Makes a method that waits for the twin's."""

    @wraps(method)
    def waiting(self: Blocking[_Twin_co], /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return run(method(self._twin, *args, **kwargs))

    return waiting


def iterates(
    method: Callable[Concatenate[_Twin_co, _P], AsyncGenerator[_T, None]],
) -> Callable[Concatenate[Blocking[_Twin_co], _P], Iterator[_T]]:
    """Makes a method that iterates over what the twin's does."""

    @wraps(method)
    def iterating(self: Blocking[_Twin_co], /, *args: _P.args, **kwargs: _P.kwargs) -> Iterator[_T]:
        return _each(method(self._twin, *args, **kwargs))

    items = get_args(inspect.signature(method).return_annotation)[0]
    return returning(GenericAlias(Iterator, items), iterating)


def returning(kind: object, method: Callable[_P, _T]) -> Callable[_P, _T]:
    """Lets `help()` show what a wrapper returns, where that is not what the wrapped method does."""
    signature = inspect.signature(method)
    vars(method)["__signature__"] = signature.replace(return_annotation=kind)
    return method


def _each(items: AsyncGenerator[_T, None]) -> Generator[_T, None, None]:
    if isinstance(items, Paged):
        with closing(_each(items.pages)) as pages:
            for page in pages:
                yield from page
        return
    try:
        while True:
            try:
                item = run(awaited(anext(items)))
            except StopAsyncIteration:
                return
            yield item
    finally:
        run(items.aclose())


async def awaited(awaitable: Awaitable[_T]) -> _T:
    """Makes a coroutine of anything that can be awaited."""
    return await awaitable
