"""Runs Keycloak in its development mode on loopback, with one realm."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
from tests.real.llama import BUILD, wait_for

from tallystick_cluster.layout import free_addresses

PASSWORD = "a throwaway password"


def user(name: str, *groups: str, is_verified: bool = True) -> dict:
    """Describes a member of groups, which are given by their full paths."""
    profile = {"username": name, "firstName": name, "lastName": "Test", "enabled": True}
    address = {"email": f"{name}@example.com", "emailVerified": is_verified}
    credentials = [{"type": "password", "value": PASSWORD}]
    return profile | address | {"groups": groups, "credentials": credentials}


@contextmanager
def keycloak(directory: Path, realm: dict) -> Iterator[str]:
    """Yields the issuer of a realm, which is given in Keycloak's format for imports."""
    home = Path(shutil.copytree(BUILD / "keycloak/server", directory / "keycloak"))
    (home / "data/import").mkdir(parents=True)
    (home / "data/import/realm.json").write_text(json.dumps(realm))
    port = free_addresses(1)[0].rpartition(":")[2]
    issuer = f"http://localhost:{port}/realms/{realm['realm']}"
    command = [home / "bin/kc.sh", "start-dev", "--import-realm", "--http-host", "127.0.0.1"]
    variables = os.environ | {"JAVA_HOME": str(BUILD / "keycloak/java/lib/jvm")}
    with (log := directory / "keycloak.log").open("wb") as output:
        process = subprocess.Popen(
            [*command, "--http-port", port], env=variables, stdout=output, stderr=output
        )

    def responds() -> bool:
        assert process.poll() is None, log.read_text()
        with suppress(httpx.TransportError):
            return httpx.get(issuer, trust_env=False).is_success
        return False

    try:
        wait_for(responds, "Keycloak to start", 500)
        yield issuer
    finally:
        process.terminate()
        process.wait()
