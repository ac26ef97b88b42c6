"""The wheel contains all packages, their data and types, and the Rust core if it was built."""

import os
import shutil
import subprocess
import sys
import tarfile
import tomllib
import venv
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.project import fake_cargo

COPIED = (
    "apps",
    "cli",
    "client",
    "cluster",
    "ledger",
    "loadtests",
    "node",
    "proto",
)
FILES = ("pyproject.toml", "setup.py", "MANIFEST.in", "README.md", "LICENSE", "NOTICE")
PACKAGES = (
    "tallystick",
    "tallystick_cli",
    "tallystick_cluster",
    "tallystick_admin",
    "tallystick_demo",
    "tallystick_console",
    "tallystick_core",
    "tallystick_bridge",
    "tallystick_gateway",
    "tallystick_ledger",
    "tallystick_loadtests",
    "tallystick_node",
    "tallystick_proto",
)
DATA_SUFFIXES = (".csv.gz", ".json", ".json.gz")
EXTENSION = "tallystick_core/_core.abi3.so"
CRATE_LICENSES = "tallystick_core/LICENSES-crates.txt"

pytestmark = pytest.mark.extended

Build = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture(scope="module")
def source(repository_root: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the source, so that the checkout stays unchanged."""
    source = tmp_path_factory.mktemp("source")
    for name in FILES:
        shutil.copy(repository_root / name, source)
    ignored = shutil.ignore_patterns("__pycache__", "*.egg-info", "*.so", "target", "fuzz")
    for name in (*COPIED, "core"):
        shutil.copytree(repository_root / name, source / name, ignore=ignored)
    # Add one data file of each kind to each package, to test the patterns before real files exist.
    for package in source.glob("**/tallystick*/__init__.py"):
        for suffix in DATA_SUFFIXES:
            (package.parent / f"sample{suffix}").touch()
    return source


@pytest.fixture(scope="module")
def build(source: Path) -> Build:
    """Calls a build backend function as pip does, with only the given programs available."""

    def run(
        function: str, programs: Path, core: str = "", before: str = ""
    ) -> subprocess.CompletedProcess[str]:
        call = f"{before}from setuptools import build_meta; print(build_meta.{function}('dist'))"
        environment = os.environ | {"PATH": str(programs), "TALLYSTICK_CORE": core}
        return subprocess.run(
            [sys.executable, "-c", call],
            cwd=source,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )

    return run


@pytest.fixture(scope="module")
def wheels(build: Build, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The names of two wheels from one source, built with and then without cargo and a C
    compiler.
    """
    programs = fake_cargo.install(tmp_path_factory.mktemp("rust") / "bin")
    names = {}
    for case in ("core", "plain"):
        built = build("build_wheel", programs)
        assert built.returncode == 0, built.stderr
        names[case] = built.stdout.splitlines()[-1]
        (programs / "cc").unlink(missing_ok=True)
    return names


@pytest.fixture(scope="module")
def plain(source: Path, wheels: dict[str, str]) -> zipfile.ZipFile:
    return zipfile.ZipFile(source / "dist" / wheels["plain"])


def test_wheel_with_the_core_is_for_this_platform_and_all_later_pythons(
    source: Path, wheels: dict[str, str], plain: zipfile.ZipFile
) -> None:
    assert "-cp311-abi3-linux_" in wheels["core"]
    with zipfile.ZipFile(source / "dist" / wheels["core"]) as wheel:
        assert set(wheel.namelist()) - set(plain.namelist()) == {EXTENSION, CRATE_LICENSES}
        assert wheel.read(EXTENSION) == fake_cargo.LIBRARY


def test_wheel_without_the_core_is_for_any_platform(wheels: dict[str, str]) -> None:
    assert wheels["plain"].endswith("-py3-none-any.whl")


def test_mypy_finds_the_types_of_an_installed_wheel(plain: zipfile.ZipFile, tmp_path: Path) -> None:
    venv.create(tmp_path / "environment", symlinks=True)
    (packages,) = tmp_path.glob("environment/lib/*/site-packages")
    plain.extractall(packages)
    program = "import tallystick_cluster.testing as t; reveal_type(t.DevLedger.new_customer)"
    program += "; import tallystick; reveal_type(tallystick.Usage({'input': 1})['input'])"
    python = tmp_path / "environment/bin/python"
    command = [sys.executable, "-m", "mypy", "--strict", "--python-executable", python]
    ran = subprocess.run(
        [*command, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stdout
    assert "principals.Customer" in ran.stdout
    assert 'int"' in ran.stdout


@pytest.mark.parametrize(("core", "warnings"), [("", 1), ("no", 0)])
def test_a_build_without_cargo_warns_on_the_terminal(
    build: Build, tmp_path: Path, core: str, warnings: int
) -> None:
    """pip captures the build's output and hides it, so only the terminal reaches the user."""
    screen, terminal = os.openpty()
    attach = f"import os; os.setsid(); os.open({os.ttyname(terminal)!r}, os.O_RDWR); "
    try:
        assert build("build_wheel", tmp_path, core=core, before=attach).returncode == 0
        os.write(terminal, b"end")
        shown = b""
        while not shown.endswith(b"end"):
            shown += os.read(screen, 4096)
    finally:
        os.close(screen)
        os.close(terminal)
    assert shown.count(b"No Tallystick node was built") == warnings


def test_core_compile_error_fails_the_build(build: Build, tmp_path: Path) -> None:
    programs = fake_cargo.install(tmp_path / "bin", failure="error[E0308]: mismatched types")
    built = build("build_wheel", programs)
    assert built.returncode != 0
    assert "error[E0308]: mismatched types" in built.stderr
    assert "TALLYSTICK_CORE=no" in built.stderr.splitlines()[-1]
    assert build("build_wheel", programs, core="no").returncode == 0


def test_free_threaded_python_gets_a_non_abi3_wheel(build: Build, tmp_path: Path) -> None:
    """Free-threaded Python lacks the limited API that a forward-compatible wheel needs."""
    pretend = "import sysconfig; sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1; "
    built = build("build_wheel", fake_cargo.install(tmp_path / "bin"), before=pretend)
    assert built.returncode == 0, built.stderr
    assert "abi3" not in built.stdout.splitlines()[-1]


@pytest.mark.parametrize(("version", "is_quick"), [("1.85.1", False), ("1.100.0", True)])
def test_quick_signing_is_enabled_only_for_supported_compilers(
    build: Build, tmp_path: Path, version: str, is_quick: bool
) -> None:
    programs = fake_cargo.install(tmp_path / "bin", version=version)
    assert build("build_wheel", programs).returncode == 0
    assert ("quick-signing" in (programs / "arguments").read_text()) is is_quick


def test_unsupported_platform_gets_a_pure_python_wheel(build: Build, tmp_path: Path) -> None:
    pretend = "import setuptools_rust, sys, sysconfig; sysconfig.get_config_vars(); "
    pretend += "sys.platform = 'freebsd14'; "
    built = build("build_wheel", fake_cargo.install(tmp_path / "bin"), before=pretend)
    assert built.stdout.endswith("-py3-none-any.whl\n"), built.stderr


def test_build_fails_if_the_core_is_required_but_unavailable(build: Build, tmp_path: Path) -> None:
    built = build("build_wheel", tmp_path, core="yes")
    assert built.returncode != 0
    assert "TALLYSTICK_CORE=no" in built.stderr.splitlines()[-1]


def test_sdist_contains_the_rust_build_inputs(source: Path, build: Build, tmp_path: Path) -> None:
    built = build("build_sdist", tmp_path)
    assert built.returncode == 0, built.stderr
    with tarfile.open(source / "dist" / built.stdout.splitlines()[-1]) as archive:
        held = {name.partition("/")[2] for name in archive.getnames()}
    rust = {str(path.relative_to(source)) for path in source.glob("core/src/**/*.rs")}
    rust |= {"core/server/Cargo.toml", "core/server/src/lib.rs"}
    assert rust | {"core/Cargo.lock", "core/benches/kernel.rs", "setup.py"} <= held


def test_wheel_contains_every_module(plain: zipfile.ZipFile, repository_root: Path) -> None:
    modules = {
        str(path.relative_to(repository_root / top))
        for top in (*COPIED, "core/python")
        for path in (repository_root / top).glob("tallystick*/**/*.py")
    }
    assert modules
    assert modules <= set(plain.namelist())


def test_wheel_contains_type_markers_and_data(plain: zipfile.ZipFile) -> None:
    names = set(plain.namelist())
    for package in PACKAGES:
        assert f"{package}/py.typed" in names
    for package in set(PACKAGES) - {"tallystick_core"}:
        assert {f"{package}/sample{end}" for end in DATA_SUFFIXES} <= names
    for name in ("ledger_pb2.pyi", "ledger.proto", "peer.proto"):
        assert f"tallystick_proto/v1/{name}" in names


def test_wheel_contains_only_project_packages(plain: zipfile.ZipFile) -> None:
    tops = {name.split("/")[0] for name in plain.namelist()}
    assert {top for top in tops if not top.endswith(".dist-info")} == set(PACKAGES)


def test_wheel_carries_licence_and_command(plain: zipfile.ZipFile) -> None:
    (info,) = {name.split("/")[0] for name in plain.namelist() if ".dist-info/" in name}
    assert {f"{info}/licenses/LICENSE", f"{info}/licenses/NOTICE"} <= set(plain.namelist())
    assert "tallystick = tallystick.cli:main" in plain.read(f"{info}/entry_points.txt").decode()


def test_base_install_has_no_server_dependencies(repository_root: Path) -> None:
    project = tomllib.loads((repository_root / "pyproject.toml").read_text())["project"]
    base = " ".join(project["dependencies"])
    assert not any(name in base for name in ("rocksdict", "cryptography"))


def test_each_requirement_is_pinned(repository_root: Path) -> None:
    pins = {}
    for line in (repository_root / "constraints.txt").read_text().splitlines():
        if not line.startswith("#"):
            name, version = line.split("==")
            pins[_normal(name)] = version
    project = tomllib.loads((repository_root / "pyproject.toml").read_text())["project"]
    wanted = {*project["dependencies"]}.union(*project["optional-dependencies"].values())
    names = {_normal(requirement) for requirement in wanted}
    assert names - pins.keys() == {"tallystick"}


def _normal(requirement: str) -> str:
    name = requirement
    for end in "[<>=!~; ":
        name = name.split(end)[0]
    return name.lower().replace("_", "-")
