"""Gives the machines this process's time over SNTP (RFC 4330). A test can set that clock back."""

import socket
import struct
import threading
import time

from tests.operations.network import ROUTER, ROUTER_ADDRESS, Network

_NTP_EPOCH_NS = 2_208_988_800 * 10**9


def start(network: Network) -> None:
    """Serves on the router until this process ends."""
    with network.inside(ROUTER):
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((ROUTER_ADDRESS, 123))
        threading.Thread(target=_serve, args=[server], daemon=True).start()


def _serve(server: socket.socket) -> None:
    while True:
        request, client = server.recvfrom(48)
        now = ((time.time_ns() + _NTP_EPOCH_NS) << 32) // 10**9
        head = struct.pack("!BBBbII4s", 0x24, 1, request[2], -20, 0, 0, b"LOCL")
        server.sendto(head + struct.pack("!Q8sQQ", now, request[40:], now, now), client)
