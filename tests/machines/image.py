"""Builds what an emulated machine boots: Debian's kernel, and a Debian disk with Tallystick.

Debian's files are cached. The product is installed from the working tree in each run.
"""

import hashlib
import os
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

import tallystick_core
from tests.operations.network import program, run

REPOSITORY = Path(__file__).parents[2]
CACHE = (REPOSITORY / ".build/machines").resolve()
PACKAGES = "usr/local/lib/python3.11/dist-packages"
SERVER = ("systemd-sysv", "systemd-timesyncd", "dbus", "sudo", "busybox", "kmod", "tzdata")
_PROCESSORS = {"amd64": "x86_64", "arm64": "aarch64"}
# In the order in which they must be loaded.
_DRIVERS = (
    *("virtio_ring", "virtio", "virtio_pci_modern_dev", "virtio_pci_legacy_dev", "virtio_pci"),
    *("virtio_blk", "failover", "net_failover", "virtio_net"),
)
# The variables in capitals come from the kernel's command line.
_EARLY_BOOT = f"""#!/busybox sh
/busybox mkdir -p /bin /dev /disk && /busybox --install -s /bin
mount -t devtmpfs dev /dev
for driver in {" ".join(_DRIVERS)}; do [ ! -e /$driver.ko ] || insmod /$driver.ko; done
hostname $NAME
ip link set lo up && ip address add $ADDRESS/24 dev eth0 && ip link set eth0 up
mount -t ext4 /dev/vda /disk && mount --move /dev /disk/dev
exec switch_root /disk /sbin/init
"""
# Stands in for SSH. Only the test's private network can reach it.
SHELL_SERVER = "busybox nc -ll -p 23 -e /bin/bash"
_SHELL_UNIT = f"[Service]\nExecStart={SHELL_SERVER}\nKillMode=process\n"
_UNUSED_UNITS = ("getty.target", "timers.target", "e2scrub_reap.service", "systemd-logind.service")


class Image(NamedTuple):
    architecture: str
    kernel: Path
    initramfs: Path
    disk: Path


def debian(architecture: str, variant: str, *packages: str) -> Path:
    """Returns the cached files of Debian 12. The variant `extract` runs no package's scripts."""
    options = (f"--arch={architecture}", f"--variant={variant}", f"--include={','.join(packages)}")
    root = CACHE / f"debian-{hashlib.sha256(repr(options).encode()).hexdigest()[:12]}"
    if not root.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        unfinished = root.with_suffix(".new")
        run("rm", "-rf", "--one-file-system", unfinished)
        run("unshare", "--mount", program("mmdebstrap"), *options, "bookworm", unfinished)
        unfinished.rename(root)
    return root


def kernel_files(architecture: str) -> Path:
    return debian(architecture, "extract", f"linux-image-cloud-{architecture}", "busybox-static")


def write(root: Path, name: str, text: str) -> None:
    (path := root / name).parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)  # an absolute link would lead out of `root`
    path.write_text(text)
    path.chmod(0o755 if text.startswith("#!") else 0o644)


def server_files(directory: Path, time_server: str, *packages: str) -> Path:
    """Returns a new copy of a Debian that boots with systemd, and waits for NTP as advised."""
    root = directory / "root"
    run("cp", "-a", debian("amd64", "apt", *SERVER, *packages), root)
    (root / "etc/hostname").unlink(missing_ok=True)
    write(root, "etc/resolv.conf", "")
    write(root, "etc/hosts", "127.0.0.1 localhost\n")
    write(root, "etc/systemd/timesyncd.conf", f"[Time]\nNTP={time_server}\nFallbackNTP=\n")
    write(root, "etc/systemd/system/shell.service", _SHELL_UNIT)
    systemctl = ("chroot", root, "systemctl")
    run(*systemctl, "add-wants", "multi-user.target", "shell.service")
    run(*systemctl, "enable", "systemd-time-wait-sync")
    run(*systemctl, "mask", *_UNUSED_UNITS)
    return root


def install_product(root: Path, architecture: str, core: Path | None = None) -> None:
    """Installs the working tree with its pinned dependencies, and its compiled core or `core`."""
    tags = ("2014", *(f"_2_{minor}" for minor in range(17, 37)))
    pip = [sys.executable, "-m", "pip", "install", "--no-build-isolation", "--no-input"]
    pip += [f"--platform=manylinux{each}_{_PROCESSORS[architecture]}" for each in tags]
    pip += ["--python-version=3.11", "--only-binary=:all:", "--constraint=constraints.txt"]
    shutil.rmtree(REPOSITORY / "build", ignore_errors=True)  # setuptools would add its old files
    variables = os.environ | {"TALLYSTICK_CORE": "no"}
    run(*pip, f"--target={root / PACKAGES}", ".[cluster,s3]", cwd=REPOSITORY, env=variables)
    package = root / PACKAGES / "tallystick_core"
    shutil.copytree(Path(tallystick_core.__file__).parent, package, dirs_exist_ok=True)
    if core:
        shutil.copy(core, package / "_core.abi3.so")
    script = (root / PACKAGES / "bin/tallystick").read_text()
    write(root, "usr/local/bin/tallystick", "#!/usr/bin/python3\n" + script.partition("\n")[2])


def pack(root: Path, architecture: str) -> Image:
    """Replaces the directory `root` with a raw ext4 disk beside it."""
    files, early = kernel_files(architecture), root.with_name("initramfs")
    write(early, "init", _EARLY_BOOT)
    shutil.copy(files / "bin/busybox", early)
    for module in (files / "lib/modules").rglob("*.ko"):
        if module.stem in _DRIVERS:
            shutil.copy(module, early)
    (kernel,) = files.glob("boot/vmlinuz-*")
    image = Image(architecture, kernel, early.with_suffix(".cpio"), root.with_suffix(".raw"))
    names = "\n".join(each.name for each in early.iterdir())
    run(program("cpio"), "-o", "--format=newc", f"--file={image.initramfs}", input=names, cwd=early)
    options = ("-t", "ext4", "-E", "lazy_itable_init=0,lazy_journal_init=0", "-N", "200000")
    run(program("mke2fs"), *options, "-d", root, image.disk, "16G")
    shutil.rmtree(root)
    return image
