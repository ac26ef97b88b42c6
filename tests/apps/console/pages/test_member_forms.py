"""A team's pages during an outage, and a member's forms that are out of date. Without a ledger."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.console.in_process import web
from tests.apps.gateway.store.sample_teams import id_of, keys

from tallystick import ConnectionFailed
from tallystick_gateway.store import members

__all__ = ["keys", "web"]  # fixtures
DOWN = ConnectionFailed("Down.")


@pytest.fixture
def ben(web, keys):
    """The only member that the ledger reports."""
    member = members.find(keys.database, id_of("ben"))
    state = SimpleNamespace(member=member, budget={"daily": 5}, is_stopped=False)
    web.console.customers.state = AsyncMock(return_value=SimpleNamespace(members=[state]))
    return state


async def test_members_are_not_listed_without_their_spending(web, ben):
    lead = await web.visit("acme")
    assert await lead.get("/team") == 200
    assert (web.shown.is_read, web.shown.members) == (True, [ben])
    web.console.follower.read = Mock(side_effect=DOWN)
    assert await lead.get("/team") == 200
    assert (web.shown.is_read, web.shown.members) == (False, [])


async def test_a_refused_form_does_not_show_an_unreadable_team_as_empty(web):
    web.console.customers.state = AsyncMock(side_effect=DOWN)
    assert await (await web.visit("acme")).post("/team/remove") == 400
    assert not web.shown.is_read


async def test_a_members_page_shows_its_state_only_if_that_can_be_read(web, ben):
    lead = await web.visit("acme")
    for is_stopped in (False, True):
        ben.is_stopped = is_stopped
        assert await lead.get("/team/member", key=id_of("ben")) == 200
        assert (web.shown.budget, web.shown.is_stopped) == ({"daily": 5}, is_stopped)
    web.console.customers.state.side_effect = DOWN
    assert await lead.get("/team/member", key=id_of("ben")) == 200
    assert (web.shown.budget, web.shown.is_stopped) == (None, None)


@pytest.mark.parametrize(
    ("source", "header", "saved"),
    [("header", "X-Old", []), ("none", "X-Old", ["none"]), ("header", "X-New", ["header:X-New"])],
)
async def test_a_front_ends_source_is_saved_if_either_field_was_edited(web, source, header, saved):
    save = web.console.customers.set_acts_for = AsyncMock()
    form = {"was.source": "=header", "was.header": "=X-Old", "source": source, "header": header}
    lead = await web.visit("acme")
    assert await lead.post(f"/team/member/acts-for?key={id_of('ben')}", **form) == 303
    assert [call.args[1] for call in save.await_args_list] == saved


async def test_an_unedited_form_keeps_the_terms_that_were_changed_meanwhile(web, keys):
    shown = {"models": "a, b", "expires": "2098-01-01"}
    form = shown | {f"was.{name}": f"={value}" for name, value in shown.items()}
    keys.set_terms("eve", {"models": ["a", "b", "c"], "expires_at": 4_070_908_800})
    lead = await web.visit("rival")
    assert await lead.post(f"/team/member?key={id_of('eve')}", **form) == 303
    assert (keys.get("eve").models, keys.get("eve").expires_at) == (("a", "b", "c"), 4_070_908_800)
