"""Builds the image from the unchanged Dockerfile, on stand-ins for its bases.

Debian with its own Python replaces both Python images. The Rust stand-in compiles nothing
(cargo.sh). The build has no network, so packages and crates are downloaded before it.

Usage: python -m tests.containers.image
"""

import json
import os
import re
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tallystick_core import _core
from tests.operations.network import program, run

REPOSITORY = Path(__file__).parents[2]
CACHE = (REPOSITORY / ".build/containers").resolve()
BUILDAH = (
    "buildah",
    f"--root={CACHE}/images",
    f"--runroot={CACHE}/run",
    "--storage-driver=overlay",
)
_DOCKERFILE = REPOSITORY / "deploy/Dockerfile"
_BUILD_VARIABLES = (
    "PIP_NO_INDEX=1",
    "PIP_FIND_LINKS=/stand-in/wheels",
    "CARGO_NET_OFFLINE=true",
)
_PATH = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Image(NamedTuple):
    root: Path
    variables: dict[str, str]
    user: str
    working_directory: str


def buildah(*arguments: str | Path) -> str:
    return run(program("unshare"), "--net", *BUILDAH, *arguments, cwd=REPOSITORY).strip()


@contextmanager
def container_of(image: str) -> Iterator[str]:
    container = buildah("from", "--pull=never", image)
    try:
        yield container
    finally:
        buildah("rm", container)


@contextmanager
def mounted() -> Iterator[Image]:
    """Yields the files and settings of the image that `build` has made."""
    with container_of("tallystick") as container:
        root = Path(buildah("mount", container))
        (root / "etc/hosts").touch()
        (root / "etc/resolv.conf").write_text("")  # debootstrap copies this machine's
        config = json.loads(buildah("inspect", container))["OCIv1"]["config"]
        variables = dict(each.split("=", 1) for each in config["Env"])
        variables["HOME"] = run("chroot", root, "getent", "passwd", "tallystick").split(":")[5]
        yield Image(root, variables, config["User"], config["WorkingDir"])


def create_bases() -> None:
    rust, full, slim = re.findall(r"(?m)^FROM (\S+)", _DOCKERFILE.read_text())
    if f"/{slim}" not in buildah("images", "--format", "{{.Name}}:{{.Tag}}"):
        with container_of("scratch") as container:
            buildah("copy", container, CACHE / "debian", "/")
            buildah("config", f"--env={_PATH}", container)
            buildah("commit", container, slim)
    with container_of(slim) as container:
        variables = (*_BUILD_VARIABLES, f"{_PATH}:/stand-in/toolchain/bin")
        buildah("config", *(f"--env={each}" for each in variables), container)
        buildah("commit", container, full)
    with container_of("scratch") as container:
        cargo = Path(__file__).with_name("cargo.sh")
        buildah("copy", container, cargo, "/usr/local/cargo/bin/cargo")
        Path(buildah("mount", container), "usr/local/rustup").mkdir()
        buildah("commit", container, rust)


def download_dependencies() -> None:
    (extras,) = re.findall(r"/source(\[.+])", _DOCKERFILE.read_text())
    tools = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["build-system"]["requires"]
    pip = [sys.executable, "-m", "pip", "download", "--no-build-isolation", "--no-input"]
    pip += ["--python-version=3.11", "--only-binary=:all:", "--constraint=constraints.txt"]
    variables = os.environ | {"TALLYSTICK_CORE": "no"}
    run(*pip, f"--dest={CACHE}/wheels", f".{extras}", *tools, cwd=REPOSITORY, env=variables)
    run(program("cargo"), "fetch", "--locked", cwd=REPOSITORY / "core")


def build() -> None:
    cargo_home = Path(os.environ.get("CARGO_HOME", "~/.cargo")).expanduser()
    mounts = (
        f"{CACHE}/wheels:/stand-in/wheels:ro",
        f"{run(program('rustc'), '--print', 'sysroot').strip()}:/stand-in/toolchain:ro",
        f"{_core.__file__}:/stand-in/core.so:ro",
        f"{cargo_home}/registry:/usr/local/cargo/registry",  # Cargo unpacks crates there
    )
    options = ("--isolation=chroot", "--pull=never", *(f"--volume={each}" for each in mounts))
    buildah("build", *options, "--file", _DOCKERFILE, "--tag=tallystick", ".")


def create_compose_images() -> None:
    """Makes an image to upgrade to, and stand-ins with this machine's Caddy and Prometheus."""
    with container_of("tallystick") as container:
        buildah("config", "--label=release=new", container)
        buildah("commit", container, "tallystick:new")
    *_, slim = re.findall(r"(?m)^FROM (\S+)", _DOCKERFILE.read_text())
    services = (REPOSITORY / "deploy/compose.yaml").read_text()
    for image, name in re.findall(r"image: ((?:\w+/)?(\w+):\S+)", services):
        with container_of(slim) as container:
            buildah("copy", container, Path(program(name)).resolve(), f"/usr/bin/{name}")
            buildah("commit", container, image)


if __name__ == "__main__":
    buildah("rm", "--all")  # what an interrupted run has left in this cache
    download_dependencies()
    create_bases()
    build()
    create_compose_images()
    buildah("rmi", "--prune")
