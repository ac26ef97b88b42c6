"""Ends a Locust process after a signal in the same way as after its run time.

Locust's own handling loses results. With a load shape, it has no handler for SIGTERM until the test
is over. Otherwise, that handler shuts down while the main greenlet does, so checks run twice at
once. And Ctrl-C raises an exception in whichever user is running.
"""

import signal
import sys
from collections.abc import Callable
from typing import Any, Final, NoReturn

import gevent
from locust import events
from locust.runners import STATE_CLEANUP, STATE_INIT, STATE_MISSING, STATE_STOPPED, STATE_STOPPING

from tallystick_loadtests.swarm.stop_request import POLL_S, StopRequest

_FINISH: Final = "finish"
_IS_LAST: Final = "is_last"  # marks a worker's report after its users have stopped
# How long a master waits for its workers' last reports, beyond `--stop-timeout`.
_REPORT_TIMEOUT_S: Final = 15.0


def stop_gracefully(prepare: Callable[[Any], None]) -> None:
    """Handles signals from Locust's startup on. `prepare` runs then, and is never interrupted."""

    def init(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
        # The event loop takes a signal over only for its first watcher. So after this idle watcher,
        # Locust's cannot displace the request's handler.
        environment.idle_watcher = gevent.signal_handler(signal.SIGTERM, lambda: None)
        request = StopRequest()
        prepare(environment)
        if request.is_made:
            _exit_before_start(environment)
        options = environment.parsed_options
        if options.worker:
            environment.runner.register_message(_FINISH, _finish_worker)
        elif options.master and options.headless:
            events.test_stopping.add_listener(_collect_last_reports)
        waiting = gevent.spawn(_stop_on_request, environment, request)
        environment.events.quitting.add_listener(lambda **_: waiting.kill(block=False))

    events.init.add_listener(init)


def _stop_on_request(environment: Any, request: StopRequest) -> None:  # noqa: ANN401
    while not request.is_made:
        gevent.sleep(POLL_S)
    runner, options = environment.runner, environment.parsed_options
    if options.worker:
        _finish_worker(environment)
        runner.quit()
    elif environment.web_ui:
        runner.quit()
        environment.web_ui.stop()
    elif runner.shape_greenlet:
        if runner.state not in {STATE_CLEANUP, STATE_STOPPING, STATE_STOPPED}:
            runner.shape_greenlet.kill()  # the main greenlet waits for it, and then stops the users
    elif options.master and runner.state == STATE_INIT:  # it would wait for its workers for ever
        _exit_before_start(environment)
    else:
        runner.quit()


def _finish_worker(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    """Stops the users, and sends the master the requests since the last periodic report."""
    runner = environment.runner
    runner.stop()
    report: dict[str, object] = {_IS_LAST: True}
    environment.events.report_to_master.fire(client_id=runner.client_id, data=report)
    runner.send_message("stats", report)


def _collect_last_reports(environment: Any, **_: object) -> None:  # noqa: ANN401 - locust's own
    """Waits for the workers' running requests, which Locust's master gives only half a second."""
    runner = environment.runner
    users = runner.reported_user_classes_count  # for the HTML report
    events.test_stop.add_listener(lambda **_: runner.final_user_classes_count.update(users))
    runner.update_state(STATE_STOPPING)  # or the users of a worker that quits move to the others
    # The master's count of users is no guide: it is still 0 just after they have started.
    finished: set[str] = set()

    def note_report(client_id: str, data: dict[str, object], **_: object) -> None:
        if data.get(_IS_LAST):
            finished.add(client_id)

    events.worker_report.add_listener(note_report)
    runner.send_message(_FINISH)
    with gevent.Timeout(environment.stop_timeout + _REPORT_TIMEOUT_S, exception=False):
        while any(x.id not in finished and x.state != STATE_MISSING for x in runner.clients.all):
            gevent.sleep(POLL_S)


def _exit_before_start(environment: Any) -> NoReturn:  # noqa: ANN401 - locust's own
    environment.runner.quit()
    sys.exit("locust: stopped before the test began")
