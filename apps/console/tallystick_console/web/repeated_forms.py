"""Lets each form take effect once, whenever and wherever it is sent again.

A form has a nonce, which ends in the time at which it was shown. The database remembers a form that
has changed something for longer than that form is accepted. A repetition is redirected to a page
whose query `again` says what is known about the first attempt.
"""

import hashlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl, urlencode

from starlette.responses import RedirectResponse, Response

from tallystick import TallystickError
from tallystick_console.errors import PageError
from tallystick_console.web.site import Page, PageRequest
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store.sent_forms import FORM_LIFE_S


def run_once(page: Page[Any], visit: PageRequest, run: Callable[[], Response]) -> Response:
    """Runs the handler of a login's form, unless that form has already taken effect.

    A handler that has changed something redirects, or else its page `shows_secret`. Any other
    response is a preview. A handler that raises must be safe to repeat.
    """
    if not (page.roles and visit.field("nonce")):
        return run()
    _require_recent(visit)
    forms, digest = visit.site.logins.forms, _digest(visit)
    form_page = visit.url_above() or visit.url("/")
    if earlier := forms.claim(digest, _with_notice(form_page, "unknown")):
        return RedirectResponse(earlier, 303)
    try:
        response = run()
    except TallystickError:
        with suppress(DatabaseUnavailable):
            forms.release(digest)
        raise
    with suppress(DatabaseUnavailable):  # the response may have the only copy of a secret
        if location := response.headers.get("location"):
            forms.save(digest, _with_notice(location, "sent"))
        elif page.shows_secret:
            forms.save(digest, _with_notice(form_page, "shown"))
        else:
            forms.release(digest)
    return response


def _require_recent(visit: PageRequest) -> None:
    shown_s = visit.number(visit.field("nonce").partition("-")[2])
    if 0 < shown_s < visit.site.now_ns() // 10**9 - FORM_LIFE_S:
        message = visit.gettext(
            "This form is more than a day old, so nothing was changed. Check whether you have "
            "sent it before."
        )
        raise PageError(message, 409)


def _digest(visit: PageRequest) -> str:
    viewer = visit.who
    sender = viewer.role, viewer.account, viewer.key and viewer.key.tag
    content = sender, visit.path, visit.request.url.query, sorted(visit.form.items())
    return hashlib.sha256(ascii(content).encode()).hexdigest()


def _with_notice(url: str, notice: str) -> str:
    path, _, query = url.partition("?")
    kept = {name: value for name, value in parse_qsl(query) if name != "done"}
    return f"{path}?{urlencode(kept | {'again': notice})}"
