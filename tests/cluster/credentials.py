"""Reads a node's TLS credentials, for tests that connect as that node."""

from pathlib import Path

from tallystick_admin import pki


def read_node_credentials(directory: Path) -> pki.NodeCredentials:
    return pki.NodeCredentials(
        ca_certificate_pem=(directory / pki.CA_CERTIFICATE_FILE).read_bytes(),
        certificate_pem=(directory / pki.NODE_CERTIFICATE_FILE).read_bytes(),
        key_pem=(directory / pki.NODE_KEY_FILE).read_bytes(),
    )
