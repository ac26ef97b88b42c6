"""Which keys count as an operator's, as on a full disk."""

from tests.differential.book import Book, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine

from tallystick_node.applying.operator_keys import find_active_operator


def test_only_an_unrevoked_operate_key_names_its_operator():
    book = Book(KernelEngine, genesis_for_tests(rules_version=4))
    operator = book.operator
    second, revoked = (book.add_key(operator, raw.OPERATE) for _ in range(2))
    book.revoke_key(operator, revoked)
    keys = operator.key, second, revoked, book.audit_key(), book.alice.key, book.fresh_key()
    found = [find_active_operator(book.engine.kernel, key) for key in keys]
    assert found == [operator.principal] * 2 + [None] * 4
