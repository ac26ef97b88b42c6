"""The project installs and runs in an empty environment outside the checkout.

It is installed from each file of a release, and from a git URL, which uses the last commit. The
wheel is also installed without the pinned versions: at the declared lower bounds, and with the
newest dependencies on conda-forge's newest Python.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
import urllib.request
import venv
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError

import pytest
from packaging.requirements import Requirement
from packaging.version import Version
from tests.apps.gateway.processes import ACME, ledger, whose
from tests.apps.gateway.upstreams.small_tokenizer import write_tokenizer
from tests.cluster.nodes import until
from tests.cluster.readme import FIRST_OUTPUT, readme_program
from tests.project.installed import paid_call, running_dev

from tallystick import KeyFile, write_key_file

pytestmark = [pytest.mark.install, pytest.mark.cluster, pytest.mark.timeout(1200)]

EXTRAS = "cluster,export,postgresql,s3,tokenizers"  # all that users run in production


class Place:
    """An empty directory with its own virtual environment, for running commands as a user would."""

    def __init__(self, directory: Path, repository_root: Path) -> None:
        self.directory, self.extras = directory, ""
        programs = directory / "environment/bin"
        self.pip = (sys.executable, "-m", "pip", "--python", str(programs / "python"))
        self.variables = os.environ | {
            # `make build` has already compiled the dependencies here.
            "CARGO_TARGET_DIR": str(repository_root / "core/target"),
            "SETUPTOOLS_RUST_CARGO_PROFILE": "dev",
            "PIP_CONSTRAINT": str(repository_root / "constraints.txt"),
            "PATH": f"{programs}:{os.environ['PATH']}",
        }
        for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE"):
            self.variables.pop(name, None)

    def create_with_conda(self, python: str) -> None:
        """Creates the environment with a Python from conda-forge, and without pinned versions."""
        assert shutil.which("micromamba"), "This needs micromamba: https://mamba.readthedocs.io"
        create = ("micromamba", "create", "-qy", "--prefix", str(self.directory / "environment"))
        self.run(*create, "--override-channels", "--channel", "conda-forge", python)
        del self.variables["PIP_CONSTRAINT"]

    def run(self, *command: str) -> str:
        """Runs a command, which must succeed, and returns its output."""
        ran = subprocess.run(
            command,
            cwd=self.directory,
            env=self.variables,
            capture_output=True,
            text=True,
            check=False,
        )
        assert ran.returncode == 0, f"{shlex.join(command)}\n{ran.stdout}{ran.stderr}"
        return ran.stdout


def lower_bounds(repository_root: Path, *, with_extras: bool = True) -> str:
    """Returns a requirements file with the oldest allowed version of each direct dependency."""
    project = tomllib.loads((repository_root / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    shipped = extras.keys() - {"dev", "docs", "loadtests"} if with_extras else ()
    declared = {*project["dependencies"]}.union(*(extras[each] for each in shipped))
    bounds = {}
    for requirement in map(Requirement, sorted(declared)):
        if requirement.name != "tallystick":
            (bound,) = (each.version for each in requirement.specifier if each.operator == ">=")
            bounds[requirement.name] = max(bound, bounds.get(requirement.name, "0"), key=Version)
    return "".join(f"{name}=={bound}\n" for name, bound in bounds.items())


@pytest.fixture(scope="module")
def wheel(repository_root: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = Place(tmp_path_factory.mktemp("dist"), repository_root)
    options = (f"WHEELS={made.directory}", "CARGO_PROFILE=dev")
    made.run("make", "-C", str(repository_root), "wheel", *options)
    (built,) = made.directory.glob("tallystick-*-cp311-abi3-manylinux_*.whl")
    return built


@pytest.fixture(scope="module")
def release(repository_root: Path, tmp_path_factory: pytest.TempPathFactory, wheel: Path) -> Path:
    """The folder with all files of a release."""
    made = Place(tmp_path_factory.mktemp("release"), repository_root)
    shutil.copy(wheel, made.directory)
    made.run("make", "-C", str(repository_root), "release", f"WHEELS={made.directory}")
    return made.directory


@pytest.fixture(scope="module")
def newest(repository_root: Path, tmp_path_factory: pytest.TempPathFactory) -> Place:
    made = Place(tmp_path_factory.mktemp("newest"), repository_root)
    made.create_with_conda("python")
    return made


def python_for_servers(newest: Place, wheel: Path) -> str:
    """Selects the newest Python, or the one before while a server's dependency has no wheel."""
    try:
        newest.run(*newest.pip, "install", "--dry-run", "--only-binary=:all:", f"{wheel}[{EXTRAS}]")
    except AssertionError as error:
        if "no matching distribution" not in str(error).lower():
            raise
        return "python<" + re.search(r"3\.\d+", newest.run("python", "--version"))[0]
    return "python"


@pytest.fixture(
    scope="module",
    params=[
        "wheel",
        *(
            pytest.param(each, marks=pytest.mark.extended)
            for each in ("unpinned-oldest", "unpinned-newest", "git", "sdist")
        ),
    ],
)
def place(
    request: pytest.FixtureRequest,
    repository_root: Path,
    tmp_path_factory: pytest.TempPathFactory,
    wheel: Path,
) -> Iterator[Place]:
    """An environment with the project installed, including the node's dependencies."""
    made = Place(tmp_path_factory.mktemp(request.param), repository_root)
    if request.param == "unpinned-newest":
        made.create_with_conda(python_for_servers(request.getfixturevalue("newest"), wheel))
    else:
        venv.create(made.directory / "environment")
    if request.param == "unpinned-oldest":
        (made.directory / "oldest.txt").write_text(lower_bounds(repository_root))
        made.variables["PIP_CONSTRAINT"] = "oldest.txt"
        # First, because pip searches for minutes if an extra cannot meet a constraint.
        made.run(*made.pip, "install", "-q", "--no-compile", "--only-binary=:all:", "-roldest.txt")
    source = f"git+{repository_root.as_uri()}" if request.param == "git" else wheel.as_uri()
    if request.param == "sdist":
        (archive,) = request.getfixturevalue("release").glob("*.tar.gz")
        source = archive.as_uri()
    made.extras = EXTRAS if "unpinned" in request.param else "cluster"
    made.run(*made.pip, "install", "-q", "--no-compile", f"tallystick[{made.extras}] @ {source}")
    if request.param in {"git", "sdist"}:  # or cargo confuses their core with the working tree's
        manifest = str(repository_root / "core/Cargo.toml")
        packages = "--package=tallystick_core", "--package=tallystick_server"
        made.run("cargo", "clean", "--manifest-path", manifest, *packages)
    yield made
    made.run("tallystick", "cluster", "down")


def test_installation_is_self_contained(place: Place) -> None:
    place.run(*place.pip, "check")
    home = place.run("python", "-c", "import tallystick_core; print(tallystick_core.__file__)")
    assert Path(home).is_relative_to(place.directory)
    licenses = Path(home).with_name("LICENSES-crates.txt").read_text(encoding="utf-8")
    assert "=== curve25519-dalek " in licenses
    assert "Tokio Contributors" in licenses
    assert "=== proptest " not in licenses
    if place.extras == EXTRAS:
        optional = "psycopg, pyarrow.parquet, tokenizers, tallystick_node.object_store.s3_storage"
        place.run("python", "-c", f"import {optional}, tallystick_gateway.top_up.stripe_webhook")


def test_commands_show_their_help_and_report_failures(place: Place) -> None:
    assert "gateway" in place.run("tallystick", "--help")
    assert "--decide" in place.run("tallystick", "restore", "--help")
    for mistake in ("verify missing-file", "verify --missing-option", "missing-command"):
        said = place.run("sh", "-c", f"! tallystick {mistake} 2>&1")
        assert "Traceback" not in said


def test_dev_command_serves_a_paid_response(place: Place) -> None:
    with running_dev(place.directory / "environment/bin", place.directory, place.variables) as dev:
        assert paid_call(dev)["usage"]["cost"] > 0
        console = dev["base_url"].replace("/v1", "/console/")

        def login_page() -> bytes | None:
            with suppress(HTTPError), urllib.request.urlopen(console, timeout=60) as response:
                return response.read()
            return None

        assert b"<form" in until(login_page, "the console")


def test_a_cluster_starts_and_its_first_payment_is_proved(place: Place) -> None:
    started = place.run("tallystick", "cluster", "up")
    lines = re.findall(r"^  (tallystick .*)$", started, re.MULTILINE)
    assert lines == ["tallystick principal new bank acme shop"]
    lines += [
        "tallystick unit new USD --issuer bank",
        "tallystick account open acme shop --unit USD",
        "tallystick issue acme.usd 100 USD",
        "tallystick transfer acme.usd shop.usd 12.50 USD",
        "tallystick receipt acme.usd 8",
        "tallystick verify 8.tlog-proof",
    ]
    said = [place.run(*shlex.split(line)) for line in lines]
    assert said[-1].splitlines()[-1] == "Verified."


def run_readme_example(place: Place, directory: Path) -> None:
    with readme_program(directory) as program:
        assert place.run("python", "-c", program) == FIRST_OUTPUT


def test_the_example_of_the_readme_runs(place: Place, tmp_path: Path) -> None:
    run_readme_example(place, tmp_path)


@pytest.mark.extended
def test_the_sdk_pays_at_its_lower_bounds(tmp_path: Path, repository_root: Path) -> None:
    """Without the servers' extras, the bounds are lower. This also pays from a real DataFrame."""
    oldest, bounds = (
        Place(tmp_path, repository_root),
        lower_bounds(repository_root, with_extras=False),
    )
    assert {"grpcio==1.76", "protobuf==6.31.1"} <= set(bounds.split())
    venv.create(tmp_path / "environment")
    (tmp_path / "oldest.txt").write_text(bounds)
    oldest.variables |= {"PIP_CONSTRAINT": "oldest.txt", "TALLYSTICK_CORE": "no"}
    oldest.run(
        *oldest.pip,
        "install",
        "-q",
        "--no-compile",
        "pandas",
        "grpcio-tools==1.76",
        f"git+{repository_root.as_uri()}",
    )
    sources = repository_root / "proto"
    for source in sources.glob("*/v1/*.proto"):
        oldest.run(
            "python",
            "-m",
            "grpc_tools.protoc",
            f"-I{sources}",
            "--python_out=environment",
            str(source),
        )
        module = source.with_name(f"{source.stem}_pb2.py").relative_to(sources)
        assert (tmp_path / "environment" / module).read_text() == (sources / module).read_text()
    with ledger(tmp_path / "tallystick-cluster", 1):
        acme = KeyFile(ACME, whose(tmp_path / "tallystick-cluster", "acme"))
        write_key_file(tmp_path / "acme.key", acme)
        run_readme_example(oldest, tmp_path)
        assert oldest.run("sh", "-c", 'python -c "$0" 2>&1', _PAY_FROM_A_FRAME) == "55\n"


_PAY_FROM_A_FRAME = """
import pandas, tallystick
with tallystick.Client.from_profile(key="acme.key") as client:
    payee = client.accounts.open("USD").hex
    frame = pandas.DataFrame({"payer": "acme.usd", "payee": payee, "amount": [2, 1, 3]})
    frame = frame[frame.amount > 1]
    before = client.accounts.balance("acme.usd")
    client.payments.transfer_many(frame.payer, frame.payee, frame.amount)
    for _ in range(10):  # enough for a direct connection
        client.payments.transfer("acme.usd", payee, frame.amount.sum())
    print(before - client.accounts.balance("acme.usd"))
"""


@pytest.mark.extended
def test_the_unpinned_sdk_pays_on_the_newest_python(
    newest: Place, wheel: Path, tmp_path: Path
) -> None:
    newest.run(*newest.pip, "install", "-q", "--no-compile", "--only-binary=:all:", str(wheel))
    with ledger(newest.directory / "tallystick-cluster", 1):
        run_readme_example(newest, tmp_path)


FROZEN_PROGRAM = """
import tallystick as ts
with ts.Client.from_profile("tallystick-cluster") as client:
    print(ts.__version__, client.holds.get([]))
"""


@pytest.mark.extended
def test_pyinstaller_bundles_the_sdk_without_flags(tmp_path: Path, repository_root: Path) -> None:
    made = Place(tmp_path, repository_root)
    made.variables["TALLYSTICK_CORE"] = "no"
    venv.create(tmp_path / "environment")
    source = f"git+{repository_root.as_uri()}"
    made.run(*made.pip, "install", "-q", "--no-compile", "pyinstaller", source)
    (tmp_path / "program.py").write_text(FROZEN_PROGRAM)
    made.run("pyinstaller", "program.py")
    with ledger(tmp_path / "tallystick-cluster", 1):
        assert made.run("dist/program/program").split()[1:] == ["[]"]


@pytest.mark.extended
def test_the_demo_runs(place: Place) -> None:
    assert "exactly once" in place.run("tallystick", "demo")


COUNT_TOKENS = """
from pathlib import Path
from tallystick_gateway.upstreams.tokenizer import Tokenizer
count = Tokenizer.load(".", Path()).count_one
print(count("hello" * 9), count("<|im_end|>"), count("<|im_end|>", special_as_text=True))
"""


def test_the_tokenizers_extra_counts_tokens(place: Place) -> None:
    """The oldest version has the interface that vLLM and transformers require."""
    write_tokenizer(place.directory)
    if "tokenizers" in place.extras:
        assert place.run("python", "-c", COUNT_TOKENS).split() == ["9", "1", "10"]
    else:
        with pytest.raises(AssertionError, match="needs tokenizers, which is not installed"):
            place.run("python", "-c", COUNT_TOKENS)


@pytest.mark.extended
def test_the_released_sdk_wheel_pays_without_a_compiler(
    repository_root: Path, tmp_path: Path, release: Path
) -> None:
    made, files = Place(tmp_path, repository_root), shutil.copytree(release, tmp_path / "dist")
    checked = made.run("sh", "-c", "cd dist && sha256sum --check SHA256SUMS")
    assert len(checked.splitlines()) == len([*files.iterdir()]) - 1 == 3
    venv.create(tmp_path / "environment")
    (pure,) = files.glob("*-py3-none-any.whl")
    made.run(*made.pip, "install", "-q", "--no-compile", "--only-binary=:all:", str(pure))
    run_readme_example(made, tmp_path)
