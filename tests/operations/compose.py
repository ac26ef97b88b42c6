"""Runs the services of the Compose file without a container engine.

Each service gets a network namespace, and a read-only root with only the installed programs and its
own mounts. `docker-compose config` supplies its command, environment, user, ports and health check.
"""

import json
import os
import re
import shutil
import sys
from pathlib import Path

from tests.cluster.nodes import until
from tests.operations.network import ROUTER_ADDRESS, Network, program, run

USER = 54_321
_SYSTEM = ("/bin", "/lib", "/lib64", "/sbin", "/usr", "/etc/ld.so.cache", "/etc/ssl/certs")


class Compose:
    """A copy of `deploy/`, whose host is the network's router. `variables` go into `.env`."""

    def __init__(
        self, network: Network, repository: Path, directory: Path, **variables: str
    ) -> None:
        self.network, self.directory, self._repository = network, directory, repository
        shutil.copytree(repository / "deploy", directory, ignore=shutil.ignore_patterns("data"))
        variables = {"RUN_AS": f"{USER}:{USER}", **variables}
        (directory / ".env").write_text("".join(f"{x}={y}\n" for x, y in variables.items()))
        (directory / "data").mkdir(mode=0o700)
        os.chown(directory / "data", USER, USER)
        options = ("--profile", "*", "config", "--format", "json")
        config = run(program("docker-compose"), *options, cwd=directory, env=network.environment)
        self.services = json.loads(config)["services"]
        self.running = {}
        network.add_router()
        for name, service in self.services.items():
            network.add_host(name)
            for port in service.get("ports", ()):
                network.publish(port["host_ip"], port["published"], [name], port["target"])

    def run(self, name: str, *arguments: str) -> str:
        """Does what `docker compose run` does, and returns the output."""
        command = self._container(name, *self.services[name]["entrypoint"], *arguments)
        return run(*self.network.on(name), *command, env=self.network.environment)

    def up(self, *names: str) -> None:
        """Does what `docker compose up --detach --wait` does."""
        names = names or tuple(n for n, each in self.services.items() if "profiles" not in each)
        started = [name for name in names if name not in self.running]
        for name in started:
            words = [
                *(self.services[name].get("entrypoint") or ()),
                *self.services[name]["command"],
            ]
            self.running[name] = self.network.start(name, *self._container(name, *words))
        for name in started:
            if "healthcheck" in self.services[name]:
                self._await_health(name)

    def _await_health(self, name: str) -> None:
        """Polls the health check's URL, which is cheaper than its command, and then runs that."""
        kind, *words = self.services[name]["healthcheck"]["test"]
        assert kind == "CMD"
        (rest,) = re.findall(r'http://127.0.0.1(:[^"]+)', words[-1])

        def responds() -> str:
            log = self.directory.parent / f"{name}.log"
            assert self.running[name].poll() is None, log.read_text()
            return self.network.get(f"http://{self.network.addresses[name]}{rest}")

        until(responds, f"a healthy {name}")
        run(*self.network.on(name), *self._container(name, *words), env=self.network.environment)

    def _container(self, name: str, *words: str) -> list[str]:
        service = self.services[name]
        # The processes of a PID namespace end when bubblewrap is killed.
        command = [program("bwrap"), "--unshare-pid", "--die-with-parent"]
        command += ["--dev", "/dev", "--proc", "/proc", "--perms", "1777", "--tmpfs", "/tmp"]
        own = [sys.base_prefix, sys.prefix, self._repository]
        for path in map(Path, (*_SYSTEM, *own)):
            for parent in reversed(path.parents[:-1]):
                command += ["--perms", "0755", "--dir", str(parent)]
            command += ["--ro-bind-try", str(path), str(path)]
        command += ["--ro-bind", str(self._hosts_file(name)), "/etc/hosts"]
        for volume in service["volumes"]:
            source = self.directory / volume["source"]
            if volume["type"] == "volume":
                source.mkdir(exist_ok=True)
            kind = "--ro-bind" if volume.get("read_only") else "--bind"
            command += [kind, str(source), volume["target"]]
        for variable, value in ({"HOME": "/"} | service.get("environment", {})).items():
            command += ["--setenv", variable, value]
        command += ["--remount-ro", "/", "--chdir", "/"]
        user, _, group = service.get("user", "0:0").partition(":")
        command += [program("setpriv"), "--reuid", user, "--regid", group, "--clear-groups"]
        return [*command, "env", "--chdir", service.get("working_dir", "/"), *words]

    def _hosts_file(self, name: str) -> Path:
        lines = [f"{address} {host}" for host, address in self.network.addresses.items()]
        for each in self.services[name].get("extra_hosts", ()):
            host, _, address = each.partition("=")
            lines.append(f"{ROUTER_ADDRESS if address == 'host-gateway' else address} {host}")
        path = self.directory / f"{name}.hosts"
        if not path.exists():
            path.write_text("\n".join(["127.0.0.1 localhost", *lines, ""]))
        return path
