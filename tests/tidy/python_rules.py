"""Lint rules for Python: determinism, money without floats, layering and banned constructs."""

import ast
import sys
from collections.abc import Iterator
from typing import Final

from tests.tidy.source import Finding, Source, matches, module_parts

# These compute the ledger's results, which must be identical on every machine, permanently.
DETERMINISTIC: Final = (
    "ledger/tallystick_ledger/*",
    "node/tallystick_node/consensus/raft_driver.py",
    "node/tallystick_node/consensus/append_validation_queue.py",
    "node/tallystick_node/consensus/block_continuity.py",
    "node/tallystick_node/consensus/actions.py",
    "apps/gateway/tallystick_gateway/customers/plan/*",  # an interrupted plan is repeated
)

# Modules that give access to clocks, randomness, the OS, the network, disks or threads.
FORBIDDEN_IN_DETERMINISTIC: Final = frozenset(
    """
    asyncio concurrent contextvars datetime fcntl getpass glob grpc http io locale logging mmap
    multiprocessing nacl.utils os pathlib platform queue random resource rocksdict sched secrets
    select selectors shutil signal socket socketserver sqlite3 ssl structlog subprocess sys tempfile
    threading time tzdata urllib uuid weakref zoneinfo
    """.split()  # noqa: SIM905 - forty lines of one word each would hide the rules below
)

# Builtins that do I/O, or whose result differs between processes.
FORBIDDEN_CALLS: Final = frozenset({"breakpoint", "hash", "id", "input", "open", "print"})

# (path, module): reason. Exemptions from this rule and from layering. Unused entries fail a test.
ALLOWED_IMPORTS: Final[dict[tuple[str, str], str]] = {
    ("client/tallystick/cli.py", "tallystick_cli"): "is only the command's entry point",
    ("ledger/tallystick_ledger/native.py", "tallystick_core"): (
        "hashes the same trees faster where it is installed; Python does where it is not"
    ),
    ("client/tallystick/base/rate_card_reader.py", "tallystick.resources"): (
        "reads the names in a rate card through `client.names`"
    ),
}

# Amounts, prices, shares and everything they are computed from.
MONEY_PATHS: Final = (
    "ledger/tallystick_ledger/*",
    "client/tallystick/prices/*",
    "client/tallystick/renewals/*",
    "client/tallystick/statements/*",
)
# Floats, or decimals whose rounding depends on a global context.
FLOAT_MODULES: Final = frozenset({"cmath", "decimal", "numpy", "statistics"})
FLOAT_MATH: Final = frozenset({"comb", "factorial", "gcd", "isqrt", "lcm", "perm", "prod"})

FIRST_PARTY: Final = frozenset(
    {
        "tallystick",
        "tallystick_admin",
        "tallystick_bridge",
        "tallystick_cli",
        "tallystick_cluster",
        "tallystick_console",
        "tallystick_core",
        "tallystick_demo",
        "tallystick_gateway",
        "tallystick_ledger",
        "tallystick_loadtests",
        "tallystick_node",
        "tallystick_proto",
    }
)
_ABOVE_CLUSTER: Final = frozenset({"tallystick_demo", "tallystick_loadtests"})
_UP_TO_SDK: Final = frozenset({"tallystick", "tallystick_ledger", "tallystick_proto"})
# Each package, and our other packages that it may import.
LAYERS: Final[dict[str, frozenset[str]]] = {
    "tallystick_ledger": frozenset(),
    "tallystick": frozenset({"tallystick_core", "tallystick_ledger", "tallystick_proto"}),
    "tallystick_cli": _UP_TO_SDK | {"tallystick_core"},
    "tallystick_bridge": frozenset({"tallystick", "tallystick_cli", "tallystick_proto"}),
    "tallystick_gateway": _UP_TO_SDK | {"tallystick_cli"},
    "tallystick_console": _UP_TO_SDK | {"tallystick_cli", "tallystick_gateway"},
    "tallystick_node": frozenset({"tallystick_core", "tallystick_ledger", "tallystick_proto"}),
    "tallystick_cluster": FIRST_PARTY - _ABOVE_CLUSTER,
    "tallystick_admin": FIRST_PARTY - _ABOVE_CLUSTER - {"tallystick_cluster"},
    "tallystick_demo": FIRST_PARTY - _ABOVE_CLUSTER,
    "tallystick_loadtests": FIRST_PARTY,
}
# The folders and modules of each package that has folders, lowest first. Each imports only earlier
# ones. Names joined by `+` are one layer. `*` stands for all unlisted modules, never for a folder.
FOLDER_LAYERS: Final = {
    "tallystick_ledger": """
        * config encoding+genesis+governance+proofs+records+results+signing+state_rows
        cited_payments spec
    """,
    "tallystick_proto": "backoff clock durable_files file_locks v1 transport",
    "tallystick_node": """
        * storage peers consensus applying admin reading writing clients
        object_store epochs archive app process __main__
    """,
    "tallystick_admin": "* cross_ledger_audit providers backup+local_cluster commands",
    "tallystick_admin.backup": "audit archive salvage * restore",
    "tallystick_cluster": "* dev testing shop commands admin_plugin",
    "tallystick_demo": "data * economy app",
    "tallystick_loadtests": """
        * distance drivers session concurrency report swarm run rate_sweep baselines
        options archive gateway scaling bench
    """,
    "tallystick_cli": "support * commands",
    "tallystick_cli.support": "* amount_files+operators",
    "tallystick_cli.commands": (
        "*+account_import+bill+card+corrections+history+key+meter+netting+payout+receipt+rules"
        "+statement+status"
    ),
    "tallystick.prices": "data * adapters",
    "tallystick": """
        limits environment errors results texts prices keys profile
        building off_ledger transport
        reading base holding resources cross_ledger x402 async_client blocking_groups
        client renewals statements marketplace cli _pyinstaller
    """,
    "tallystick.statements": """
        * cache exports reconciliation reports+bills+grant_report _old_charges+_sales _cached_bills
        internal
    """,
    "tallystick_gateway.problems": """
        server_faults errors error_codes wording claim_problems server_problems stripe_problems
        ledger_problems seller_problems
        refusals
    """,
    "tallystick_gateway.customers": "key_records budgets plan *",
    "tallystick_gateway": """
        limits problems settings background price_lists isolation billing
        metrics apis asgi facts upstreams store api_keys hub routing top_up customers revocations
        calls selling monitoring setup http runtime litellm_hook demo_model log_proxy cli
    """,
    "tallystick_gateway.store": "encryption postgresql directory shared_clock engine migrations *",
    "tallystick_console": "limits errors web reports console pages auditor commands __main__",
}
_SQL_MODULES: Final = frozenset({"psycopg", "sqlalchemy", "tallystick_gateway.store.schema"})
_COMMAND_LINE: Final = frozenset({"rich", "typer"})
# The third-party modules available to each package: see the extras in pyproject.toml.
_SDK: Final = frozenset({"cachetools", "google", "grpc", "nacl", "pydantic", "tomlkit"})
_NODE: Final = frozenset(
    {
        "cryptography",
        "grpc_health",
        "pydantic_settings",
        "grpc_reflection",
        "isal",
        "prometheus_client",
        "rocksdict",
        "structlog",
        "uvloop",
    }
)
_CLUSTER: Final = frozenset({"psutil", "rich", "typer"})
THIRD_PARTY: Final[dict[str, frozenset[str]]] = {
    "tallystick_ledger": frozenset({"nacl", "webencodings"}),
    "tallystick": _SDK | {"h11", "pyarrow"},  # pyarrow is an extra, loaded where it is used
    "tallystick_cli": _SDK | _COMMAND_LINE | {"h11", "pyarrow"},
    "tallystick_node": _SDK | _NODE,
    "tallystick_cluster": _SDK | _NODE | _CLUSTER | {"pytest"},  # pytest loads `testing` itself
    "tallystick_admin": _SDK | _NODE | _COMMAND_LINE,
    "tallystick_demo": _SDK | _NODE | _CLUSTER,
}

# Code that must work in a simulation, and the parts of it that may access the real system.
ENVIRONMENT_PATHS: Final = ("client/tallystick/*",)
# Code that takes only its clock from there.
CLOCK_PATHS: Final = ("apps/gateway/tallystick_gateway/*", "apps/console/tallystick_console/*")
OWN_CLOCK: Final = (
    "client/tallystick/environment.py",
    "apps/gateway/tallystick_gateway/demo_model.py",
)
CLOCK_CALLS: Final = frozenset({"datetime.now", "time.time", "time.time_ns"})
MACHINE_CALLS: Final = CLOCK_CALLS | {"os.urandom", "random.random"}
# Mutation testing compiles the repository's own modules, and passes them between processes.
COMPILES_OWN_CODE: Final = ("tests/mutation/*",)
# These may read the genesis nodes, to display them or to build a membership or state.
READS_FIRST_NODES: Final = (
    "cli/tallystick_admin/commands/genesis.py",
    "ledger/tallystick_ledger/genesis.py",
    "ledger/tallystick_ledger/governance/membership.py",
    "ledger/tallystick_ledger/spec/state.py",
)

BANNED_MODULES: Final[dict[str, str]] = {
    "dill": "runs code found in the bytes it reads",
    "imp": "removed from Python",
    "marshal": "format changes between versions of Python",
    "pickle": "runs code found in the bytes it reads",
    "shelve": "is pickle underneath",
}


def deterministic_imports(source: Source) -> Iterator[Finding]:
    """No clock, randomness, network, disk or thread in the deterministic code."""
    if not (source.is_python and matches(source.path, DETERMINISTIC)):
        return
    for line, module in imported_names(source.nodes()):
        hit = _prefix_in(module, FORBIDDEN_IN_DETERMINISTIC)
        if hit and (source.path, hit) not in ALLOWED_IMPORTS:
            yield Finding(source.path, line, f"imports {hit} in a deterministic part", name=hit)


def deterministic_calls(source: Source) -> Iterator[Finding]:
    """No I/O, per-process hashes or key generation in the deterministic code."""
    if not (source.is_python and matches(source.path, DETERMINISTIC)):
        return
    for node in source.nodes():
        if not isinstance(node, ast.Call):
            continue
        function = node.func
        if isinstance(function, ast.Name) and function.id in FORBIDDEN_CALLS:
            yield Finding(
                source.path, node.lineno, f"calls {function.id}() in a deterministic part"
            )
        if _dotted(function).endswith("SigningKey.generate"):
            yield Finding(source.path, node.lineno, "draws a key in a deterministic part")


def one_environment(source: Source) -> Iterator[Finding]:
    """The SDK takes its clock and randomness from one place, so that simulations can replace it."""
    if not matches(source.path, (*ENVIRONMENT_PATHS, *CLOCK_PATHS)) or matches(
        source.path, OWN_CLOCK
    ):
        return
    calls = CLOCK_CALLS if matches(source.path, CLOCK_PATHS) else MACHINE_CALLS
    for node in source.nodes() if source.is_python else ():
        if isinstance(node, ast.Attribute) and _dotted(node) in calls:
            message = f"uses {_dotted(node)}: take it from tallystick.environment"
            yield Finding(source.path, node.lineno, message)


def money_without_floats(source: Source) -> Iterator[Finding]:
    """No float literal, float(), true division, or inexact module where money is computed."""
    if not (source.is_python and matches(source.path, MONEY_PATHS)):
        return
    # `type(value) is float` only recognizes one in foreign data.
    tests = (x for x in source.nodes() if isinstance(x, ast.Compare) and type(x.ops[0]) is ast.Is)
    recognized = {each.comparators[0] for each in tests}
    for node in source.nodes():
        message = _float_message(node)
        if message and node not in recognized:
            yield Finding(source.path, getattr(node, "lineno", 1), message)


def no_assert(source: Source) -> Iterator[Finding]:
    """No `assert`, because `python -O` removes it. Required checks must raise."""
    if not source.is_python or source.is_test or matches(source.path, ("docs/examples/*/test_*",)):
        return
    for node in source.nodes():
        if isinstance(node, ast.Assert):
            yield Finding(source.path, node.lineno, "assert outside tests: raise a typed error")


def never_written(source: Source) -> Iterator[Finding]:
    """No pickle or similar modules, bare except, eval or exec."""
    if not source.is_python or matches(source.path, COMPILES_OWN_CODE):
        return
    for line, module in imported_names(source.nodes()):
        hit = _prefix_in(module, frozenset(BANNED_MODULES))
        if hit:
            yield Finding(source.path, line, f"imports {hit}, which {BANNED_MODULES[hit]}")
    for node in source.nodes():
        if isinstance(node, ast.ExceptHandler) and node.type is None:
            yield Finding(source.path, node.lineno, "bare except: name what is expected")
        if isinstance(node, ast.Call) and _dotted(node.func) in {"eval", "exec"}:
            yield Finding(source.path, node.lineno, "runs text as code")


def nodes_by_membership(source: Source) -> Iterator[Finding]:
    """Code gets a ledger's nodes from a membership, since the genesis has only the initial ones."""
    if not source.is_python or source.is_test or matches(source.path, READS_FIRST_NODES):
        return
    for node in source.nodes():
        is_asked = isinstance(node, ast.Attribute) and node.attr == "nodes"
        if is_asked and "genesis" in ast.unparse(node.value).lower():
            yield Finding(source.path, node.lineno, "asks a genesis for nodes, not a membership")


def layers(source: Source) -> Iterator[Finding]:
    """A package imports only those below it, so that the SDK installs without the server."""
    if not source.is_python or source.package not in LAYERS:
        return
    allowed = LAYERS[source.package] | {source.package}
    for line, module in imported_names(source.nodes()):
        top = module.split(".", maxsplit=1)[0]
        if top in FIRST_PARTY:
            forbidden = top not in allowed
        else:
            known = THIRD_PARTY.get(source.package)
            forbidden = known is not None and top not in known | sys.stdlib_module_names
        if forbidden and (source.path, top) not in ALLOWED_IMPORTS:
            yield Finding(source.path, line, f"{source.package} may not import {top}", name=top)


def folder_layers(source: Source) -> Iterator[Finding]:
    """Every folder of every package is in a layer, and imports between layers run one way."""
    parts = module_parts(source.path)
    if not source.is_python or len(parts) < 2 or not parts[0].startswith("tallystick"):
        return
    for depth, name in enumerate(parts[1:], 1):
        package = ".".join(parts[:depth])
        ranks = _layer_ranks(package)
        is_module = depth == len(parts) - 1
        if name in ranks or (is_module and "*" in ranks):
            yield from _upward_imports(source, package, name)
        elif name != "__init__":
            yield Finding(source.path, 1, f"add {name} to FOLDER_LAYERS[{package!r}]")


def _layer_ranks(package: str) -> dict[str, int]:
    order = FOLDER_LAYERS.get(package, "*").split()
    return {name: rank for rank, layer in enumerate(order) for name in layer.split("+")}


def _upward_imports(source: Source, package: str, name: str) -> Iterator[Finding]:
    """Finds imports from the layers of `package` that are above its folder or module `name`."""
    if name == "__init__" or package not in FOLDER_LAYERS:
        return
    ranks = _layer_ranks(package)
    unlisted = ranks.get("*", 0)
    for line, module in imported_names(source.nodes()):
        if not module.startswith(f"{package}."):
            continue
        imported = module.removeprefix(f"{package}.").partition(".")[0]
        target = f"{package}.{imported}"
        is_above = ranks.get(imported, unlisted) > ranks.get(name, unlisted)
        if is_above and (source.path, target) not in ALLOWED_IMPORTS:
            yield Finding(source.path, line, f"{name} may not import {target}", name=target)


def sql_in_store(source: Source) -> Iterator[Finding]:
    """Only the gateway's store knows its tables, or opens a connection to its database."""
    is_checked = source.is_python and source.package in {"tallystick_gateway", "tallystick_console"}
    if not is_checked or source.path.startswith("apps/gateway/tallystick_gateway/store/"):
        return
    for line, module in imported_names(source.nodes()):
        if hit := _prefix_in(module, _SQL_MODULES):
            yield Finding(source.path, line, f"imports {hit}: move the query into the store")
    for node in source.nodes():
        if isinstance(node, ast.Attribute) and node.attr in {"execute", "exec_driver_sql"}:
            yield Finding(source.path, node.lineno, "runs SQL: move the query into the store")


def no_import_of_tests(source: Source) -> Iterator[Finding]:
    """What several test modules share is in a support module, so that each can change alone."""
    for line, module in imported_names(source.nodes()) if source.is_python else ():
        if module.startswith("tests.") and ".test_" in module:
            yield Finding(source.path, line, f"imports {module}: move it into a support module")


def imported_names(nodes: tuple[ast.AST, ...]) -> Iterator[tuple[int, str]]:
    """Yields (line, dotted name); `from a import b` yields `a.b`, which may name an attribute."""
    for node in nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node.lineno, alias.name
        elif isinstance(node, ast.ImportFrom) and node.module:
            for alias in node.names:
                yield node.lineno, f"{node.module}.{alias.name}"
        elif isinstance(node, ast.Call) and node.args:
            first = node.args[0]
            is_import = _dotted(node.func) in {"__import__", "importlib.import_module"}
            if is_import and isinstance(first, ast.Constant) and isinstance(first.value, str):
                yield node.lineno, first.value


def _prefix_in(module: str, names: frozenset[str]) -> str:
    """Returns the shortest dotted prefix (a, a.b, a.b.c) that is in `names`, if any."""
    parts = module.split(".")
    for count in range(1, len(parts) + 1):
        prefix = ".".join(parts[:count])
        if prefix in names:
            return prefix
    return ""


def _dotted(node: ast.expr) -> str:
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return f"{_dotted(node.value)}.{node.attr}"
    return ""


def _float_message(node: ast.AST) -> str:
    message = ""
    if isinstance(node, ast.Constant) and isinstance(node.value, float | complex):
        message = f"float literal {node.value} in a money path"
    elif isinstance(node, ast.Name) and node.id in {"float", "complex"}:
        message = f"{node.id} in a money path"
    elif isinstance(node, ast.BinOp | ast.AugAssign) and isinstance(node.op, ast.Div):
        message = "true division in a money path: use // and say how it rounds"
    elif isinstance(node, ast.Import):
        inexact = [name.name for name in node.names if name.name in FLOAT_MODULES]
        message = f"imports {inexact[0]} in a money path" if inexact else ""
    elif isinstance(node, ast.ImportFrom):
        inexact = [name.name for name in node.names if name.name not in FLOAT_MATH]
        if node.module in FLOAT_MODULES or (node.module == "math" and inexact):
            message = f"imports from {node.module} in a money path"
    elif isinstance(node, ast.Attribute) and _dotted(node).startswith("math."):
        message = "" if node.attr in FLOAT_MATH else f"math.{node.attr} in a money path"
    return message
