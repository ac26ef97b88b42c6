"""Hosts in network namespaces behind a router with real NAT. Needs root, iproute2 and nftables.

The router is a namespace too, so nothing here changes or can reach the machine's own network.
"""

import ctypes
import os
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx

ROUTER = "router"
ROUTER_ADDRESS = "10.77.0.1"
_CLONE_NEWNET = 0x40000000
_NAT = """
table ip nat {
    chain published { }
    chain arriving { type nat hook prerouting priority -100; fib daddr type local jump published; }
    chain local { type nat hook output priority -100; fib daddr type local jump published; }
    chain leaving { type nat hook postrouting priority 100; oifname "inside" masquerade; }
}
"""


def program(name: str) -> str:
    path = shutil.which(name)
    assert path, f"{name} is not installed"
    return path


def run(*command: str | Path, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


class Network(ExitStack):
    """A router and its hosts. Leaving the `with` body ends their processes and removes them."""

    def __init__(self, logs: Path) -> None:
        super().__init__()
        self.addresses: dict[str, str] = {}
        self.environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        self._logs = logs
        self._prefix = f"tallystick-{secrets.token_hex(4)}-"

    def add_router(self) -> None:
        self._add(ROUTER)
        self._ip(
            ROUTER,
            "link add inside type bridge",
            f"address add {ROUTER_ADDRESS}/24 dev inside",
            "link set inside up",
        )
        with self.inside(ROUTER):
            for setting in ("ip_forward", "conf/all/route_localnet"):
                Path("/proc/sys/net/ipv4", setting).write_text("1")
        run(*self.on(ROUTER), program("nft"), "-f", "-", input=_NAT)

    def add_host(self, name: str) -> str:
        """Adds a host to the private network, and returns its address."""
        number = 11 + len(self.addresses)
        self.addresses[name] = f"10.77.0.{number}"
        self._connect(name, f"port{number}", self.addresses[name])
        self._ip(ROUTER, f"link set port{number} master inside")
        self._ip(name, f"route add default via {ROUTER_ADDRESS}")
        return self.addresses[name]

    def add_outsider(self, name: str) -> str:
        """Adds a host with no route to the private network, and returns the router's address."""
        self._connect(name, "outside", "198.51.100.2")
        self._ip(ROUTER, "address add 198.51.100.1/24 dev outside")
        return "198.51.100.1"

    def publish(self, address: str, port: int, hosts: Sequence[str], target_port: int) -> None:
        """Forwards a port of the router. Connections go to each of `hosts` in turn."""
        run(*self.on(ROUTER), program("nft"), self._rule(address, port, hosts, target_port))

    def publish_only(self, ports: Iterable[tuple[str, int, Sequence[str], int]]) -> None:
        """Replaces all forwarded ports atomically. Open connections keep their hosts."""
        lines = ["flush chain ip nat published", *(self._rule(*each) for each in ports), ""]
        run(*self.on(ROUTER), program("nft"), "-f", "-", input="\n".join(lines))

    def unplug(self, host: str) -> None:
        self._ip(host, "link set eth0 down")

    def _rule(self, address: str, port: int, hosts: Sequence[str], target_port: int) -> str:
        turns = ", ".join(f"{turn} : {self.addresses[host]}" for turn, host in enumerate(hosts))
        return (
            f"add rule ip nat published ip daddr {address} tcp dport {port} "
            f"dnat to numgen inc mod {len(hosts)} map {{ {turns} }} : {target_port}"
        )

    def on(self, host: str) -> list[str]:
        """Returns the words that run a command on a host."""
        return [program("nsenter"), f"--net=/run/netns/{self._prefix}{host}"]

    def start(self, host: str, *command: str | Path, log: str = "") -> subprocess.Popen[bytes]:
        with (self._logs / f"{log or host}.log").open("ab") as output:
            process = subprocess.Popen(
                [*self.on(host), *command],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Moves this thread to a host. Sockets stay on the host where they were created."""
        setns = ctypes.CDLL(None).setns
        there = Path("/run/netns", self._prefix + host)
        with Path("/proc/thread-self/ns/net").open("rb") as own, there.open("rb") as other:
            assert setns(other.fileno(), _CLONE_NEWNET) == 0
            try:
                yield
            finally:
                assert setns(own.fileno(), _CLONE_NEWNET) == 0

    def get(self, url: str) -> str:
        """Returns a page as the router sees it, or "" if it is not available."""
        with self.inside(ROUTER):
            try:
                return httpx.get(url, trust_env=False, verify=False).raise_for_status().text
            except httpx.HTTPError:
                return ""

    def _add(self, name: str) -> None:
        run(program("ip"), "netns", "add", self._prefix + name)
        self.callback(run, program("ip"), "netns", "delete", self._prefix + name)
        self._ip(name, "link set lo up")

    def _connect(self, name: str, port: str, address: str) -> None:
        self._add(name)
        peer = f"peer name eth0 netns {self._prefix}{name}"
        self._ip(ROUTER, f"link add {port} type veth {peer}", f"link set {port} up")
        self._ip(name, f"address add {address}/24 dev eth0", "link set eth0 up")

    def _ip(self, host: str, *lines: str) -> None:
        run(*self.on(host), program("ip"), "-batch", "-", input="\n".join(lines) + "\n")
