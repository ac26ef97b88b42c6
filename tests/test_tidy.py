"""Enforces the project's conventions: one test per rule over all files, and one per sample.

The rules are in `tests/tidy/`. Each has at least one failing and one passing sample, because a rule
that cannot fail protects nothing.
"""

from pathlib import Path
from textwrap import indent

import pytest
from tests.tidy import python_rules, rust_rules, sdk_rules, size_rules, text_rules
from tests.tidy.source import PACKAGE_DIRECTORIES, Finding, Rule, Source, read_sources

pytestmark = pytest.mark.thorough

RULES: tuple[Rule, ...] = (
    python_rules.deterministic_calls,
    python_rules.deterministic_imports,
    python_rules.layers,
    python_rules.money_without_floats,
    python_rules.never_written,
    python_rules.no_assert,
    python_rules.no_import_of_tests,
    python_rules.folder_layers,
    python_rules.sql_in_store,
    python_rules.one_environment,
    python_rules.nodes_by_membership,
    sdk_rules.public_sdk_only,
    rust_rules.rust_determinism,
    rust_rules.rust_money_without_floats,
    size_rules.file_length,
    size_rules.function_length,
    text_rules.line_length,
    text_rules.no_conflict_markers,
    text_rules.no_install_by_name,
    text_rules.no_machine_paths,
    text_rules.no_registry_addresses,
    text_rules.standard_terms,
    text_rules.whitespace,
)

LEDGER = "ledger/tallystick_ledger/spec/transfer.py"
GATEWAY = "apps/gateway/tallystick_gateway/calls/relay.py"
CONSOLE = "apps/console/tallystick_console/web/app.py"
NODE = "node/tallystick_node/storage/store.py"
SHELL = "node/tallystick_node/consensus/raft_driver.py"
SDK = "client/tallystick/client.py"
COMMAND = "cli/tallystick_cli/demo.py"
KERNEL = "core/src/kernel/rules/apply.rs"
TEST = "tests/node/test_store.py"

LONG_PYTHON = "def long() -> None:\n" + "    step()\n" * 70
LONG_RUST = "fn long(a: [u8; 2]) {\n" + "    step('{', \"{\", b'}'); // {\n" * 69 + "}\n"
OPTION = "x: Annotated[\n    int, typer.Option(help='X.')\n] = 1"

# (rule, path, text): each breaks its rule, once.
BAD: tuple[tuple[Rule, str, str], ...] = (
    (python_rules.deterministic_imports, LEDGER, "import time\n"),
    (python_rules.deterministic_imports, LEDGER, "from os import urandom\n"),
    (python_rules.deterministic_imports, LEDGER, "from nacl.utils import random\n"),
    (python_rules.deterministic_imports, LEDGER, "def f() -> None:\n    import os.path\n"),
    (python_rules.deterministic_imports, LEDGER, "x = __import__('random')\n"),
    (python_rules.deterministic_imports, SHELL, "import asyncio\n"),
    (python_rules.deterministic_imports, SHELL, "from concurrent.futures import Future\n"),
    (python_rules.deterministic_calls, LEDGER, "x = hash(b'a')\n"),
    (python_rules.deterministic_calls, LEDGER, "x = open('a')\n"),
    (python_rules.deterministic_calls, LEDGER, "x = nacl.signing.SigningKey.generate()\n"),
    (python_rules.layers, LEDGER, "import tallystick_core\n"),
    (python_rules.layers, LEDGER, "import numpy\n"),
    (python_rules.layers, SDK, "from tallystick_node.config import Config\n"),
    (python_rules.layers, SDK, "import structlog\n"),
    (python_rules.layers, SDK, "import typer\n"),
    (python_rules.layers, COMMAND, "import tallystick_cluster\n"),
    (python_rules.layers, NODE, "import typer\n"),
    (python_rules.folder_layers, NODE, "from tallystick_node.peers.identity import NodeIdentity\n"),
    (python_rules.folder_layers, "client/tallystick/keys/a.py", "from tallystick import client\n"),
    (python_rules.folder_layers, "client/tallystick/unlisted.py", "x = 1\n"),
    (python_rules.folder_layers, "node/tallystick_node/unlisted/__init__.py", "x = 1\n"),
    (python_rules.folder_layers, "node/tallystick_node/storage/unlisted/a.py", "x = 1\n"),
    (python_rules.folder_layers, "apps/bridge/tallystick_bridge/unlisted/a.py", "x = 1\n"),
    (python_rules.folder_layers, "node/tallystick_node/a.py", "import tallystick_node.epochs\n"),
    (python_rules.folder_layers, NODE, "from tallystick_node.archive import install\n"),
    (python_rules.layers, NODE, "def f() -> None:\n    from tallystick import Client\n"),
    (python_rules.layers, "cluster/tallystick_cluster/a.py", "import tallystick_loadtests\n"),
    (python_rules.money_without_floats, LEDGER, "x = 1.0\n"),
    (python_rules.money_without_floats, LEDGER, "x = 1e9\n"),
    (python_rules.money_without_floats, LEDGER, "x = a / b\n"),
    (python_rules.money_without_floats, LEDGER, "x /= 2\n"),
    (python_rules.money_without_floats, LEDGER, "x = float(a)\n"),
    (python_rules.money_without_floats, LEDGER, "def f(x: float) -> None: ...\n"),
    (python_rules.money_without_floats, LEDGER, "import decimal\n"),
    (python_rules.money_without_floats, LEDGER, "from decimal import Decimal\n"),
    (python_rules.money_without_floats, LEDGER, "from math import sqrt\n"),
    (python_rules.money_without_floats, LEDGER, "x = math.ceil(a)\n"),
    (python_rules.never_written, TEST, "import pickle\n"),
    (python_rules.never_written, NODE, "from marshal import loads\n"),
    (python_rules.never_written, NODE, "try:\n    f()\nexcept:\n    pass\n"),
    (python_rules.never_written, NODE, "eval('1')\n"),
    (python_rules.no_import_of_tests, TEST, "from tests.node.test_log import store\n"),
    (python_rules.no_import_of_tests, TEST, "from tests.node import test_log as log\n"),
    (python_rules.no_assert, NODE, "assert x\n"),
    (python_rules.one_environment, SDK, "x = time.time_ns()\n"),
    (python_rules.one_environment, SDK, "def f(random_bytes=os.urandom): ...\n"),
    (python_rules.nodes_by_membership, NODE, "x = len(identity.genesis.nodes)\n"),
    (python_rules.nodes_by_membership, SDK, "x = [each for each in self._genesis().nodes]\n"),
    (python_rules.nodes_by_membership, COMMAND, "x = Genesis.decode(content).nodes\n"),
    (rust_rules.rust_determinism, KERNEL, "let t = std::time::Instant::now();\n"),
    (rust_rules.rust_determinism, KERNEL, "use std::fs;\n"),
    (rust_rules.rust_determinism, KERNEL, "let r = rand::thread_rng();\n"),
    (rust_rules.rust_money_without_floats, KERNEL, "let x = a as f64;\n"),
    (sdk_rules.public_sdk_only, GATEWAY, "from tallystick.transport.nodes import Node\n"),
    (sdk_rules.public_sdk_only, GATEWAY, "from tallystick import transport\n"),
    (sdk_rules.public_sdk_only, GATEWAY, "from tallystick.statements import _figures\n"),
    (sdk_rules.public_sdk_only, GATEWAY, "from tallystick.statements.reports import _read\n"),
    (sdk_rules.public_sdk_only, CONSOLE, "import tallystick_ledger.spec\n"),
    (sdk_rules.public_sdk_only, CONSOLE, "x = self._client._connection\n"),
    (size_rules.file_length, NODE, "x = 1\n" * 601),
    (size_rules.file_length, NODE, "x: Annotated[int, Range(1)] = 1  # why\n" * 601),
    (size_rules.file_length, KERNEL, "\n" * 601),
    (size_rules.file_length, KERNEL, "#[test]\n" * 601),
    (size_rules.function_length, NODE, LONG_PYTHON),
    (size_rules.function_length, NODE, LONG_PYTHON.replace("def", "async def")),
    (size_rules.function_length, NODE, "class C:\n" + indent(LONG_PYTHON, "  ")),
    (size_rules.function_length, KERNEL, LONG_RUST),
    (size_rules.function_length, KERNEL, "impl<'a> A<'a> { fn b(); " + LONG_RUST + "}\n"),
    (text_rules.line_length, NODE, "x" * 101 + "\n"),
    (text_rules.line_length, "Makefile", "x" * 101 + "\n"),
    (text_rules.no_conflict_markers, "README.md", "<" * 7 + " HEAD\n"),
    (text_rules.no_install_by_name, NODE, "# Run: pip install " + "'tallystick[export]'\n"),
    (text_rules.no_install_by_name, "README.md", "uv pip install -U openai " + "tallystick\n"),
    (text_rules.no_install_by_name, "README.md", "Install\n`tallystick[node]` on each host.\n"),
    (text_rules.no_machine_paths, "README.md", "see /" + "home/alice/notes\n"),
    (text_rules.no_machine_paths, NODE, 'x = "/' + 'root/data"\n'),
    (text_rules.no_registry_addresses, "Makefile", "pip --index-" + "url x\n"),
    (text_rules.no_registry_addresses, "README.md", "https://pypi.org/" + "simple/x\n"),
    (text_rules.standard_terms, NODE, 'x = f"{percent} is no discount"\n'),
    (text_rules.standard_terms, "README.md", "Make a back-up.\n"),
    (text_rules.standard_terms, KERNEL, "// The node is away.\n"),
    (text_rules.whitespace, NODE, "x = 1 \n"),
    (text_rules.whitespace, NODE, "\tx = 1\n"),
    (text_rules.whitespace, NODE, "x = 1\r\n"),
    (python_rules.folder_layers, GATEWAY, "from tallystick_gateway.http import app\n"),
    (python_rules.folder_layers, "apps/gateway/tallystick_gateway/loose.py", "x = 1\n"),
    (python_rules.folder_layers, CONSOLE, "from tallystick_console.pages import keys\n"),
    (python_rules.sql_in_store, GATEWAY, "from sqlalchemy import select\n"),
    (python_rules.sql_in_store, CONSOLE, "from tallystick_gateway.store import schema\n"),
    (python_rules.sql_in_store, CONSOLE, "connection.execute(query)\n"),
    (python_rules.one_environment, GATEWAY, "x = time.time()\n"),
    (text_rules.whitespace, NODE, "x = 1"),
    (text_rules.whitespace, NODE, "x = 1\n\n"),
)

# (rule, path, text): close to a violation, but allowed.
GOOD: tuple[tuple[Rule, str, str], ...] = (
    (python_rules.deterministic_imports, LEDGER, "import hashlib\nfrom nacl import bindings\n"),
    (python_rules.deterministic_imports, LEDGER, "import timeit_not_time\nx.time()\n"),
    (python_rules.deterministic_imports, NODE, "import time\n"),
    (python_rules.deterministic_calls, LEDGER, "x = a.hash()\ny = hashlib.sha256(b)\n"),
    (python_rules.deterministic_calls, NODE, "x = open('a')\n"),
    (python_rules.layers, NODE, "import tallystick_ledger.encoding.envelope\nimport structlog\n"),
    (python_rules.layers, LEDGER, "import hashlib, nacl.bindings, tallystick_ledger.ids\n"),
    (python_rules.layers, COMMAND, "import typer\n"),
    (python_rules.layers, TEST, "import tallystick_cluster\n"),
    (python_rules.layers, "ledger/tallystick_ledger/native.py", "import tallystick_core\n"),
    (python_rules.money_without_floats, LEDGER, "x = a // b\ny = math.isqrt(4)\nz = '1.5'\n"),
    (python_rules.money_without_floats, LEDGER, "from math import gcd\n"),
    (python_rules.money_without_floats, NODE, "x = 1.5 / 2\n"),
    (python_rules.never_written, NODE, "try:\n    f()\nexcept OSError:\n    model.eval()\n"),
    (python_rules.no_import_of_tests, TEST, "from aiohttp.test_utils import TestServer\n"),
    (python_rules.no_assert, TEST, "assert x\n"),
    (
        python_rules.sql_in_store,
        "apps/gateway/tallystick_gateway/store/codes.py",
        "import sqlalchemy\n",
    ),
    (python_rules.folder_layers, NODE, "from tallystick_node import limits\n"),
    (python_rules.folder_layers, COMMAND, "from tallystick.client import Client\n"),
    (python_rules.folder_layers, SHELL, "from tallystick_node.peers import identity\n"),
    (python_rules.one_environment, SDK, "x = environment.now_ns() - loop.time()\n"),
    (python_rules.one_environment, COMMAND, "x = time.time_ns()\n"),
    (
        python_rules.nodes_by_membership,
        NODE,
        "x = Membership.from_genesis(genesis)\ny = layout.nodes\n",
    ),
    (
        python_rules.nodes_by_membership,
        "ledger/tallystick_ledger/governance/membership.py",
        "x = genesis.nodes\n",
    ),
    (python_rules.nodes_by_membership, TEST, "x = genesis.nodes\n"),
    (rust_rules.rust_determinism, KERNEL, "// no std::time::Instant here\nuse std::sync::Arc;\n"),
    (rust_rules.rust_money_without_floats, KERNEL, "let x = a as u64; // never f64\n"),
    (rust_rules.rust_money_without_floats, "core/src/raft/mod.rs", "let x = 1f64;\n"),
    (sdk_rules.public_sdk_only, GATEWAY, "from tallystick import Client, limits\n"),
    (sdk_rules.public_sdk_only, GATEWAY, "from tallystick.statements import reports\n"),
    (sdk_rules.public_sdk_only, COMMAND, "from tallystick.transport.nodes import Node\n"),
    (size_rules.file_length, NODE, "x = 1\n" * 600),
    (size_rules.file_length, NODE, f'"""A.\n"""\n# Why.\n{OPTION}\n' + "x = 1\n" * 600),
    (size_rules.file_length, KERNEL, "/// Why.\n" * 601),
    (size_rules.function_length, NODE, LONG_PYTHON.replace("step()", "# Why.", 1)),
    (size_rules.function_length, COMMAND, "def f(\n" + f"{OPTION},\n" * 70 + "): ...\n"),
    (size_rules.function_length, KERNEL, LONG_RUST.replace("step", "// step", 1)),
    (size_rules.file_length, "format.md", "x\n" * 601),
    (size_rules.function_length, NODE, LONG_PYTHON.removesuffix("    step()\n")),
    (size_rules.function_length, NODE, 'def f() -> None:\n    """A.\n' + "\n" * 99 + '    """\n'),
    (size_rules.function_length, KERNEL, LONG_RUST.replace("(a: [u8; 2]) {\n", "(a: [u8; 2]) {")),
    (size_rules.function_length, KERNEL, "trait T { fn a(&self);\n" + "\n" * 80 + "}\n"),
    (text_rules.line_length, NODE, "x" * 100 + "\n"),
    (text_rules.line_length, "README.md", "| " + "x" * 101 + " |\n"),
    (text_rules.no_conflict_markers, "README.md", "=======\n"),
    (text_rules.no_install_by_name, "README.md", "pip install 'tallystick[node] @ git+URL'\n"),
    (text_rules.no_install_by_name, "README.md", "pip install '.[node]' tallystick-1.whl\n"),
    (text_rules.no_machine_paths, "README.md", "https://example.org/home/x and docs/work/x\n"),
    (text_rules.no_registry_addresses, "README.md", "https://pypi.org/project/tallystick\n"),
    (text_rules.standard_terms, NODE, "x = a if b is None else amend(c)  # `roster` is older\n"),
    (text_rules.standard_terms, NODE, 'log.info("the peer is away")\n'),
    (text_rules.whitespace, "Makefile", "all:\n\techo\n"),
    (text_rules.whitespace, NODE, ""),
)


@pytest.fixture(scope="module")
def sources(repository_root: Path) -> list[Source]:
    found = read_sources(repository_root)
    paths = {source.path for source in found}
    assert {"Makefile", "README.md", "core/src/lib.rs", "tests/test_tidy.py"} <= paths
    return found


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_repository_passes_the_lint_rule(rule: Rule, sources: list[Source]) -> None:
    findings = [finding for source in sources for finding in rule(source)]
    remaining = [str(finding) for finding in findings if not _in_ratchet(finding)]
    assert not remaining, "\n".join(remaining)


@pytest.mark.parametrize(("rule", "path", "text"), BAD)
def test_lint_rule_flags_its_bad_sample(rule: Rule, path: str, text: str) -> None:
    assert len(list(rule(Source(path, text)))) == 1


@pytest.mark.parametrize(("rule", "path", "text"), GOOD)
def test_lint_rule_accepts_its_good_sample(rule: Rule, path: str, text: str) -> None:
    assert list(rule(Source(path, text))) == []


def test_each_rule_has_samples() -> None:
    assert set(RULES) == {rule for rule, _, _ in BAD} == {rule for rule, _, _ in GOOD}


def test_size_exemptions_are_justified_and_still_needed(sources: list[Source]) -> None:
    sizes: dict[tuple[str, str], int] = {}
    for source in sources:
        for rule in (size_rules.file_length, size_rules.function_length):
            for finding in rule(source):
                sizes[finding.path, finding.name] = finding.size
    for key, (limit, reason) in size_rules.RATCHET.items():
        assert len(reason.split()) >= 4, f"{key} needs a reason"
        assert key in sizes, f"{key} fits the rule now: take it out of the ratchet"
        slack = limit - sizes[key]
        assert slack <= size_rules.RATCHET_SLACK_LINES, f"{key}: lower its line to {sizes[key]}"


def test_allowed_imports_are_used(sources: list[Source], monkeypatch: pytest.MonkeyPatch) -> None:
    allowed = dict(python_rules.ALLOWED_IMPORTS)
    monkeypatch.setattr(python_rules, "ALLOWED_IMPORTS", {})
    needed = {
        (finding.path, finding.name)
        for source in sources
        for rule in (
            python_rules.deterministic_imports,
            python_rules.layers,
            python_rules.folder_layers,
        )
        for finding in rule(source)
    }
    assert set(allowed) <= needed
    assert all(len(reason.split()) >= 4 for reason in allowed.values())


def test_exceptions_for_internal_sdk_code_are_used(sources: list[Source]) -> None:
    uses = [(each.path, name) for each in sources for _, name in sdk_rules.internal_uses(each)]
    for name, (files, _) in sdk_rules.EXCEPTIONS.items():
        for pattern in files.split():
            assert any(sdk_rules.covers(name, pattern, *use) for use in uses), (name, pattern)


def test_each_package_directory_is_a_package(repository_root: Path) -> None:
    missing = _directories_without_init(repository_root)
    assert not missing, f"no __init__.py in {missing}"


def test_a_directory_without_init_is_found(tmp_path: Path) -> None:
    package = tmp_path / "node" / "tallystick_node"
    (package / "parts").mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "parts" / "a.py").touch()
    assert _directories_without_init(tmp_path) == ["node/tallystick_node/parts"]


@pytest.mark.parametrize("directory", PACKAGE_DIRECTORIES)
def test_each_package_is_typed(repository_root: Path, directory: str) -> None:
    packages = [path.parent for path in (repository_root / directory).glob("*/__init__.py")]
    assert packages
    assert all((package / "py.typed").is_file() for package in packages)


def _in_ratchet(finding: Finding) -> bool:
    limit, _ = size_rules.RATCHET.get((finding.path, finding.name), (0, ""))
    return 0 < finding.size <= limit


def _directories_without_init(root: Path) -> list[str]:
    """Returns package subdirectories that contain Python at any depth but no __init__.py."""
    found = set()
    for top in PACKAGE_DIRECTORIES:
        for path in (root / top).glob("*/**/*.py"):
            for directory in path.relative_to(root / top).parents:
                where = root / top / directory
                if str(directory) != "." and not (where / "__init__.py").is_file():
                    found.add(str(where.relative_to(root)))
    return sorted(found)
