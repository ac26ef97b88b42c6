"""Menus, and the numbers and periods that a page reads from its request."""

from datetime import date, timedelta, timezone
from unittest.mock import Mock

import pytest
from starlette.requests import Request

from tallystick import ConnectionFailed
from tallystick_console.errors import PageError
from tallystick_console.pages import ALL_PAGES
from tallystick_console.web.site import PageRequest, Site, Viewer
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.store.logins import Login, Role

ZONE = timezone(timedelta(hours=8))
SITE = Site("", ZONE, None, None, None, ALL_PAGES, now_ns=lambda: 1_709_222_400 * 10**9)


def visit(query="", viewer=None):
    """It is midnight at the start of 1 March 2024."""
    scope = {"type": "http", "headers": [], "query_string": query.encode(), "path": "/console/a"}
    return PageRequest(SITE, Request(scope), viewer=viewer)


def test_a_menu_has_the_pages_that_its_viewer_may_open():
    key, seller = ApiKey("", "", "", ""), Viewer(Login(Role.SELLER))
    for viewer, expected in (
        (None, {"/prices"}),
        (seller, {"/prices", "/books"}),
        (Viewer(Login(Role.CUSTOMER), key=key), {"/prices", "/statement"}),
        (Viewer(Login(Role.CUSTOMER, is_lead=True), key=key), {"/prices", "/statement", "/team"}),
    ):
        paths = {page.path for page in SITE.menu(viewer)}
        assert paths & {"/prices", "/books", "/statement", "/team", "/oidc"} == expected
        assert bool(SITE.menu_groups(viewer)) == (viewer is seller)


def test_months_and_the_last_30_days_are_whole_days_of_the_sites_zone():
    february = visit("month=2024-02").month()
    assert february.span_ns == (1_706_716_800 * 10**9, 1_709_222_400 * 10**9)
    assert february.days == [date(2024, 2, day) for day in range(1, 30)]
    assert february.before == date(2024, 1, 31)
    assert (visit().month().last, visit().last_30_days().first) == (
        date(2024, 3, 31),
        february.first,
    )


def test_invalid_numbers_and_months_and_missing_logins_are_refused():
    assert [visit().number(text, 7, most=9) for text in ("", "0", "9")] == [7, 0, 9]
    for text in ("10", "-1", "\N{SUPERSCRIPT TWO}", "1" * 5_000):
        with pytest.raises(PageError):
            visit().number(text, most=9)
    for read in (
        visit("month=2024-13").month,
        lambda: visit().who,
        lambda: visit(viewer=Viewer(Login(Role.SELLER))).payer,
    ):
        with pytest.raises(PageError):
            read()


def test_links_keep_the_filters_and_files_have_exact_totals():
    assert visit("key=k&done=saved").url(start=5) == "/console/a?key=k&start=5"
    assert [visit(x).is_exact for x in ("", "exact=1", "download=1")] == [False, True, True]


def test_an_outage_is_shown_unless_it_would_hide_a_forms_error():
    page, form = visit(), visit()
    form.error = "Refused."
    assert [each.attempt(Mock(side_effect=ConnectionFailed("down"))) for each in (page, form)] == [
        None,
        None,
    ]
    assert (bool(page.error), form.error) == (True, "Refused.")
