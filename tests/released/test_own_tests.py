"""How a release's own tests are chosen, and how their results are judged."""

import pytest
from tests.released import own_tests, programs

pytestmark = pytest.mark.thorough

MODULE = """
from tallystick import Client, transport
from tallystick_gateway.store.database import Database as Db

TABLES = [Db]
def store(): return TABLES
def test_sdk(run): Client.from_profile().__class__
def test_fixture(store): pass
def test_module(): transport.nodes
def test_attribute(client): client._connection
def test_patch(patch): patch.setattr("tallystick_node.limits.MAX_PAGE_S", 1)
"""


def test_only_tests_with_public_names_are_chosen():
    public, internal = own_tests.split_tests(MODULE)
    assert (public, len(internal)) == (["test_sdk"], 4)


@pytest.mark.parametrize(
    ("listed", "is_accepted"),
    [
        (["a::bad", "b"], True),
        (["b"], False),
        (["a::bad"], False),
        (["a::bad", "b", "a::ok"], False),
    ],
)
def test_exactly_the_failures_must_be_listed(tmp_path, listed, is_accepted):
    (report := tmp_path / "report.xml").write_text(
        '<testsuite><testcase classname="a" name="ok"/>'
        '<testcase classname="a" name="bad"><failure/></testcase>'
        '<testcase classname="" name="b"><error/></testcase></testsuite>'
    )
    assert own_tests.judge(report, dict.fromkeys(listed, "wording")) is is_accepted


def test_each_known_difference_has_a_kind_and_a_reason():
    own_tests.read_differences([*programs.RELEASES][-1])
