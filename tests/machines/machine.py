"""A machine with its own kernel, clock and disk, which QEMU emulates in software.

Killing QEMU cuts the power: the machine loses its memory, with all that its kernel has not yet sent
to the disk. The disk itself has no cache to lose, and never tears a sector.
"""

import base64
import itertools
import re
import socket
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Self

from tests.cluster.nodes import until
from tests.machines.image import Image
from tests.operations.network import ROUTER, Network, program, run

SLOW_S = 600  # only for what hangs
# For nodes that share a machine with a gateway. An idle node then needs a third less of it.
LONG_TICKS = "TALLYSTICK_RAFT__TICK_MS=250"
_EMULATORS = {
    "amd64": ("qemu-system-x86_64", "-cpu", "Westmere"),
    # Its clock advances 1 ns for each instruction, or the demo would exceed its own timeouts.
    "arm64": ("qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a72", "-icount", "0"),
}
_CONSOLES = {"amd64": "ttyS0", "arm64": "ttyAMA0"}
_NUMBERS = itertools.count(101)


def _kernel_options() -> str:
    """Returns options that save the emulator work: calibrations, self-tests and hardening.

    With `norandmaps`, QEMU need not translate a shared library again for each process.
    """
    megahertz = re.search(r"cpu MHz\s*: (\S+)", Path("/proc/cpuinfo").read_text())[1]
    timers = f"no_timer_check tsc=reliable tsc_early_khz={round(float(megahertz) * 1_000)}"
    return f"quiet panic=-1 mitigations=off cryptomgr.notests norandmaps init_on_alloc=0 {timers}"


class Machine:
    """Must be used inside the network's router. Leaving its `with` body deletes the disk."""

    def __init__(self, network: Network, image: Image, directory: Path, cores: int = 1) -> None:
        self._number = next(_NUMBERS)
        self.name, self.address = f"machine-{self._number}", f"10.77.0.{self._number}"
        self._network, self._image, self._cores = network, image, cores
        self._disk, self._console = (directory / f"{self.name}.{x}" for x in ("raw", "console"))
        self._emulator = None
        run("cp", "--sparse=always", image.disk, self._disk)
        port = f"tap{self._number}"
        commands = f"tuntap add {port} mode tap\nlink set {port} master inside up\n"
        run(*network.on(ROUTER), program("ip"), "-batch", "-", input=commands)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        cut_power(self)
        self._disk.unlink()

    @property
    def is_on(self) -> bool:
        return self._emulator is not None and self._emulator.poll() is None

    def power_on(self) -> None:
        image, number = self._image, self._number
        emulator, *processor = _EMULATORS[image.architecture]
        now = datetime.fromtimestamp(time.time_ns() // 10**9, UTC)
        names = f"console={_CONSOLES[image.architecture]} NAME={self.name} ADDRESS={self.address}"
        self._emulator = self._network.start(
            ROUTER,
            *(program(emulator), *processor, "-accel", "tcg", "-smp", str(self._cores)),
            *("-m", f"{2 * self._cores + 1}G", "-rtc", f"base={now:%Y-%m-%dT%H:%M:%S}"),
            *("-nodefaults", "-display", "none", "-no-reboot", "-serial", f"file:{self._console}"),
            *("-kernel", image.kernel, "-initrd", image.initramfs),
            *("-append", f"{_kernel_options()} {names}"),
            # Raw, because a qcow2 file can lose a synced write when QEMU is killed.
            *("-drive", f"if=virtio,format=raw,file={self._disk}"),
            *("-netdev", f"tap,id=wire,ifname=tap{number},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=wire,mac=52:54:00:00:00:{number:02x},romfile="),
            log=self.name,
        )

    def await_shell(self) -> None:
        def responds() -> bool:
            assert self.is_on, self._console.read_text(errors="replace")
            with suppress(OSError), socket.create_connection((self.address, 23), 2):
                return True
            return False

        until(responds, f"a shell on {self.name}, see {self._console}", SLOW_S, 0.5)

    def type(self, *lines: str, user: str = "root", timeout_s: float = SLOW_S) -> str:
        """Runs shell commands in the user's home directory, and returns their output."""
        script = base64.b64encode("\n".join(("set -eu -o pipefail; cd", *lines)).encode()).decode()
        account = f"--reuid={user} --regid={user} --init-groups --reset-env"
        command = f'setpriv {account} bash -c "$(base64 -d <<<{script})"'
        with socket.create_connection((self.address, 23), timeout_s) as shell:
            shell.sendall(f'{command} </dev/null 2>&1; echo " $?"; exit\n'.encode())
            output, _, status = shell.makefile(errors="replace").read().rpartition(" ")
        assert status == "0\n", f"{self.name}: {lines}\n{output}"
        return output

    def upload(self, name: str, content: bytes, user: str = "root") -> None:
        """Writes a file of less than 64 KB."""
        self.type(f"base64 -d <<<{base64.b64encode(content).decode()} >{name}", user=user)

    def download(self, name: str, user: str = "root") -> bytes:
        return base64.b64decode(self.type(f"base64 {name}", user=user))


def boot(*machines: Machine) -> None:
    for each in machines:
        each.power_on()
    for each in machines:
        each.await_shell()


def cut_power(*machines: Machine) -> None:
    emulators = [each._emulator for each in machines if each.is_on]
    for each in emulators:
        each.kill()
    for each in emulators:
        each.wait()
