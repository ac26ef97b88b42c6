"""Signs with an Ed25519 key in the ssh-agent that SSH_AUTH_SOCK names."""

import os
import re
import socket
from base64 import b64decode
from contextlib import suppress
from typing import Final

from tallystick.errors import ConfigurationError
from tallystick_ledger import limits

_SIGN_REQUEST: Final = b"\x0d"
_SIGN_RESPONSE: Final = b"\x0e"
_ALGORITHM: Final = b"\0\0\0\x0bssh-ed25519"
_MAX_RESPONSE_BYTES: Final = 1024
_TIMEOUT_S: Final = 60  # the agent may ask its user for confirmation


def parse_public_key(text: str, where: str) -> bytes:
    """Returns the key in a line of an OpenSSH `.pub` file."""
    if found := re.match(r"\s*ssh-ed25519\s+(\S+)", text):
        with suppress(ValueError):
            blob = b64decode(found[1], validate=True)
            if blob == _ALGORITHM + _string(key := blob[-limits.KEY_BYTES :]):
                return key
    raise ConfigurationError(
        f"{where} is not an SSH public key of type ssh-ed25519.",
        advice="Create one with `ssh-keygen -t ed25519`, and pass its .pub file.",
    )


def sign(public_key: bytes, message: bytes) -> bytes:
    """Raises ConfigurationError if the agent is unreachable, or refuses."""
    if not hasattr(socket, "AF_UNIX"):
        raise ConfigurationError(
            f"The key {public_key.hex()} is in ssh-agent, which the SDK cannot reach on Windows.",
            advice="Use a key file with a passphrase.",
        )
    advice = "Start ssh-agent, set SSH_AUTH_SOCK, and add the key with ssh-add."
    if not (path := os.environ.get("SSH_AUTH_SOCK")):
        raise ConfigurationError(
            f"The key {public_key.hex()} is in ssh-agent, but SSH_AUTH_SOCK is not set.",
            advice=advice,
        )
    request = _SIGN_REQUEST + _string(_ALGORITHM + _string(public_key)) + _string(message)
    try:
        with socket.socket(socket.AF_UNIX) as agent, agent.makefile("rb") as responses:
            agent.settimeout(_TIMEOUT_S)
            agent.connect(path)
            agent.sendall(_string(request + bytes(4)))  # no flags
            response = responses.read(min(int.from_bytes(responses.read(4)), _MAX_RESPONSE_BYTES))
    except OSError as error:
        raise ConfigurationError(
            f"Cannot reach ssh-agent at {path}: {error.strerror or error}.", advice=advice
        ) from error
    signature = response[-limits.SIGNATURE_BYTES :]
    if response != _SIGN_RESPONSE + _string(_ALGORITHM + _string(signature)):
        raise ConfigurationError(
            f"ssh-agent refused to sign with the key {public_key.hex()}.",
            advice="Add the key with ssh-add, or unlock the agent.",
        )
    return signature


def _string(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data
