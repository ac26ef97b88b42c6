"""Every setting, error and metric has a description, from which the reference is generated."""

import ast
import re
from itertools import pairwise

import pytest
from prometheus_client import CollectorRegistry, Gauge
from pydantic import BaseModel, Field
from tests.project.scripts import load

from tallystick_gateway.apis.upstream_errors import CONTEXT_LENGTH
from tallystick_gateway.problems.error_codes import ADMIN_ERRORS, CALL_ERRORS
from tallystick_gateway.problems.errors import CreditPending

pytestmark = pytest.mark.thorough

# The functions that build an HTTP error, with the position of the code, and any fixed status.
BUILDERS = {
    "ApiError": (1, None),
    "UpstreamError": (1, None),
    "invalid_request": (2, 400),
    "payment_required": (0, 402),
    "forbidden": (0, 403),
    "rate_limited": (2, 429),
}
METRIC_IMPORT = re.compile(r"prometheus_client.* import (\([^)]*|.*)(Counter|Gauge|Histogram)")
CODE = re.compile(r"[a-z]+(_[a-z0-9]+)+")


@pytest.fixture(scope="module")
def tables(repository_root):
    return load(repository_root / "docs/reference_tables.py")


def test_setting_without_a_description_is_refused_in_any_section(tables):
    class Section(BaseModel):
        size: int = 1

    class File(BaseModel):
        """A file.

        Attributes:
            count: How many
                there are.
            sections: Some sections.
        """

        count: int = Field(default=3, ge=1, le=1_000)
        sections: dict[str, Section]

    lines = tables.settings(File)
    assert "| `count` | `3` | at least 1, at most 1,000 | How many there are. |\n" in lines
    with pytest.raises(tables.UndescribedError, match="`size`"):
        list(lines)


def test_metric_without_a_description_is_refused(tables):
    registry = CollectorRegistry()
    Gauge("depth", "Queue depth", ["queue"], registry=registry)
    assert "| `depth` | gauge | `queue` | Queue depth |\n" in tables.metrics(registry)
    Gauge("width", "", registry=registry)
    with pytest.raises(tables.UndescribedError, match="`width`"):
        list(tables.metrics(registry))


def test_metrics_are_created_only_where_the_reference_finds_them(repository_root):
    creating = {
        path.relative_to(repository_root).as_posix()
        for server in ("node", "apps")
        for path in (repository_root / server).rglob("*.py")
        if METRIC_IMPORT.search(path.read_text())
    }
    assert creating == {
        "node/tallystick_node/metrics.py",
        "apps/gateway/tallystick_gateway/metrics.py",
        "apps/bridge/tallystick_bridge/metrics.py",
    }


def _codes(node):
    """Returns the literal codes that an expression can have."""
    values = [each.value for each in ast.walk(node) if isinstance(each, ast.Constant)]
    return [value for value in values if CODE.fullmatch(str(value))]


def _raised(source):
    """Yields the status, or None if it is computed, and the code of each HTTP error."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call):
            name = ast.unparse(node.func).rpartition(".")[2]
            if name in BUILDERS:
                position, status = BUILDERS[name]
                given = node.args[position : position + 1]
                given += [each.value for each in node.keywords if each.arg == "code"]
                yield from ((status, code) for each in given for code in _codes(each))
        if isinstance(node, ast.Call | ast.Tuple):
            for first, second in pairwise(node.args if isinstance(node, ast.Call) else node.elts):
                if isinstance(first, ast.Constant) and first.value in range(400, 600):
                    yield from ((first.value, code) for code in _codes(second))


def test_gateway_describes_exactly_the_errors_that_it_raises(repository_root):
    package = repository_root / "apps/gateway/tallystick_gateway"
    paths = [path for path in package.rglob("*.py") if path.name != "error_codes.py"]
    raised = {error for path in paths for error in _raised(path.read_text())}
    # These codes reach their errors through variables.
    refusals = ast.parse((package / "problems/refusals.py").read_text())
    rows = [node for node in ast.walk(refusals) if isinstance(node, ast.Tuple)]
    raised |= {(None, code) for row in rows for code in _codes(row)}
    raised |= {(503, x.code.lower()) for x in (CreditPending, *CreditPending.__subclasses__())}
    raised.add((400, CONTEXT_LENGTH))

    described = CALL_ERRORS.keys() | ADMIN_ERRORS.keys()
    assert {code for _, code in raised} == {code for _, code in described}, "see error_codes.py"
    assert {(status, code) for status, code in raised if status} <= described
