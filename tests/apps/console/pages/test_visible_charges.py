"""One function decides whose charges a viewer sees, and no page bypasses it."""

import ast
from pathlib import Path
from types import SimpleNamespace

import pytest

from tallystick_console import pages
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.summaries import visible_charges

LAB_A, LAB_B, TEAM, TAG = (bytes([number]) * 16 for number in range(4))
CUSTOMER = {"payer": SimpleNamespace(account=TEAM), "key": "a key", "account": None}


class Hub:
    """The console's own rules, with two providers and one API key."""

    visible_providers, own_keys = ConsoleContext.visible_providers, ConsoleContext.own_keys
    lookup = SimpleNamespace(family_of=lambda key: {TAG.hex(): key})

    def providers(self):
        return dict.fromkeys((LAB_A, LAB_B))


@pytest.mark.parametrize("period", [None, SimpleNamespace(span_ns=(1, 2))])
@pytest.mark.parametrize(
    ("viewer", "expected"),
    [
        pytest.param({"payer": None, "account": None}, ([LAB_A, LAB_B], None, None), id="seller"),
        pytest.param({"payer": None, "account": LAB_B}, ([LAB_B], None, None), id="provider"),
        pytest.param(CUSTOMER | {"is_lead": True}, ([LAB_A, LAB_B], [TEAM], None), id="lead"),
        pytest.param(CUSTOMER | {"is_lead": False}, ([LAB_A, LAB_B], [TEAM], [TAG]), id="member"),
    ],
)
def test_each_role_selects_only_its_own_charges(viewer, expected, period):
    found = visible_charges(Hub(), SimpleNamespace(**viewer), period)
    assert (found.accounts, found.customers, found.end_users) == expected


def test_no_page_builds_its_own_selection():
    builders = {
        f"{path.stem}.{function.name}"
        for path in Path(pages.__file__).parent.glob("*.py")
        if "Selection(" in (source := path.read_text())
        for function in ast.walk(ast.parse(source))
        if isinstance(function, ast.FunctionDef) and "Selection(" in ast.unparse(function)
    }
    # The second function finds the refunds of a charge that the viewer may see. The third reads
    # no amounts with its own: it finds out which payers of visible charges are not grants.
    assert builders == {"summaries.visible_charges", "call.refund", "summaries.summarize_amounts"}
