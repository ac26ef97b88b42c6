"""Runs `oidc-provider` from npm at `localhost`, which is another site than 127.0.0.1."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tallystick_cluster.layout import free_addresses

SCRIPT = Path(__file__).parents[2] / ".build/identity/provider.mjs"
CLIENT_ID = "tallystick"
SECRET = "a secret: with+signs"
SECRET_VARIABLE = "TALLYSTICK_GATEWAY_OIDC_SECRET"


def new_issuer() -> str:
    return f"http://localhost:{free_addresses(1)[0].rpartition(':')[2]}"


def user(name: str, *groups: str, is_verified: bool = True) -> dict[str, dict]:
    claims = {"email": f"{name}@example.com", "email_verified": is_verified, "groups": groups}
    return {name: claims}


@contextmanager
def identity_provider(issuer: str, users: dict[str, dict], *gateways: str) -> Iterator[None]:
    """Serves `users` to the consoles of these gateways. Each start has a new signing key."""
    redirects = [f"{each}/console/oidc/callback" for each in gateways]
    port = int(issuer.rpartition(":")[2])
    given = json.dumps({"port": port, "redirects": redirects, "secret": SECRET, "users": users})
    with subprocess.Popen(["node", SCRIPT, given], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "ready\n" in process.stdout, "Run `make .build/identity/provider.mjs`."
            yield
        finally:
            process.kill()
