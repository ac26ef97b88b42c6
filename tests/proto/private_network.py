"""A company's network on loopback: TLS with a private CA, and an HTTP proxy."""

import os
import selectors
import socket
import ssl
import threading
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from ipaddress import ip_address
from socketserver import ThreadingTCPServer
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

HOST = "127.0.0.2"  # unlike 127.0.0.1, it does not bypass a proxy


def clear_network_settings(monkeypatch):
    for name in [*os.environ]:
        if name.upper().endswith(("_PROXY", "_CA_BUNDLE")) or name.startswith("SSL_CERT_"):
            monkeypatch.delenv(name)


@contextmanager
def serving(handler):
    """Yields the address of a server."""
    with ThreadingTCPServer((HOST, 0), handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"{HOST}:{server.server_address[1]}"
        finally:
            server.shutdown()


@contextmanager
def tls_front(url, ca_file):
    """Yields an https URL for the server at `url`, and writes its certificate to `ca_file`."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=private")
    valid = [datetime(year, 1, 1, tzinfo=UTC) for year in (2020, 2099)]
    hosts = x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *valid)
    certificate = builder.add_extension(hosts, critical=False).sign(key, SHA256())
    ca_file.write_bytes(certificate.public_bytes(Encoding.PEM))
    key_file = ca_file.with_suffix(".key")
    key_file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(ca_file, key_file)

    def handle(connection, *_):
        with suppress(OSError), context.wrap_socket(connection, server_side=True) as secured:
            _relay(secured, url)

    with serving(handle) as address:
        yield f"https://{address}"


@contextmanager
def proxy_to(url):
    """Yields the URL of a proxy that leads only to `url`, and the targets that clients named."""
    targets = []

    class Proxy(BaseHTTPRequestHandler):
        def do_CONNECT(self):
            if self.headers["Proxy-Authorization"] == "Basic dXNlcjpwQHNz":
                targets.append(self.path)
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                _relay(self.connection, url)

    with serving(Proxy) as address:
        yield f"http://user:p%40ss@{address}", targets


def _relay(client, url):
    target = urlsplit(url)
    with suppress(OSError), socket.create_connection((target.hostname, target.port)) as server:
        peers = {client: server, server: client}
        with selectors.DefaultSelector() as selector:
            for each in peers:
                selector.register(each, selectors.EVENT_READ)
            while True:
                for ready, _ in selector.select():
                    if not (data := ready.fileobj.recv(1 << 16)):
                        return
                    peers[ready.fileobj].sendall(data)
