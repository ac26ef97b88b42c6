"""The core's tests and the demo pass on 64-bit ARM, cross-compiled and under emulation."""

import os
import shutil
import sys

import pytest
from tests.machines import image
from tests.machines.machine import Machine, boot
from tests.operations.network import program, run

pytestmark = [pytest.mark.machines, pytest.mark.extended, pytest.mark.timeout(3_600)]

TARGET = "aarch64-unknown-linux-gnu"
LIBRARIES = "/usr/aarch64-linux-gnu"
BUILD = image.CACHE / "arm"
# `extract` sets no package up, so this machine runs only a shell.
INIT = f"""#!/bin/busybox sh
export PATH=/usr/local/bin:/usr/bin:/bin
busybox mkdir -p /proc /sys /dev/shm
busybox mount -t proc proc /proc
busybox mount -t sysfs sys /sys
busybox mount -t tmpfs shm /dev/shm
exec {image.SHELL_SERVER}
"""


def cargo(*arguments: str, **variables: str) -> str:
    for_target = f"CARGO_TARGET_{TARGET.upper().replace('-', '_')}"
    variables |= {
        "PATH": f"{image.CACHE}/rust/bin:{os.environ['PATH']}",
        "CARGO_TARGET_DIR": str(BUILD),
        "CARGO_BUILD_TARGET": TARGET,
        f"{for_target}_LINKER": program("aarch64-linux-gnu-gcc"),
        f"{for_target}_RUNNER": f"{program('qemu-aarch64')} -cpu cortex-a72 -L {LIBRARIES}",
    }
    return run("cargo", *arguments, cwd=image.REPOSITORY / "core", env=os.environ | variables)


def test_the_cores_tests_pass_and_its_blocks_match_the_specification(tmp_path):
    blocks = tmp_path / "blocks"
    print(cargo("test", "--quiet", "--no-default-features", TALLYSTICK_BLOCKS=str(blocks)))
    print(run(sys.executable, "-m", "tests.fuzz.compare", blocks, cwd=image.REPOSITORY))


@pytest.fixture(scope="module")
def arm_image(tmp_path_factory):
    cargo("build", "--features=python,quick-signing", PYO3_NO_PYTHON="1")
    directory = tmp_path_factory.mktemp("arm")
    packages = ("python3", "libstdc++6", "bash", "busybox", "coreutils", "util-linux", "tzdata")
    run("cp", "-a", image.debian("arm64", "extract", *packages), root := directory / "root")
    for folder in "dev", "root":
        (root / folder).mkdir(exist_ok=True)
    run("install", "-d", "-m", "1777", root / "tmp")
    image.write(root, "sbin/init", INIT)
    image.write(root, "etc/passwd", "root:x:0:0::/root:/bin/bash\n")
    image.write(root, "etc/group", "root:x:0:\n")
    image.write(root, "etc/hosts", "127.0.0.1 localhost\n")
    run(sys.executable, "-m", "compileall", "-q", root / "usr/lib/python3.11")
    image.install_product(root, "arm64", BUILD / TARGET / "debug/libtallystick_core.so")
    yield image.pack(root, "arm64")
    shutil.rmtree(directory)


def test_the_demo_passes(network, arm_image, tmp_path):
    with Machine(network, arm_image, tmp_path) as machine:
        boot(machine)
        assert machine.type("uname -m") == "aarch64\n"
        print(machine.type("tallystick demo --requests 3000", timeout_s=3_000))
