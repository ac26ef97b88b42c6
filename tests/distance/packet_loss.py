"""Runs a payout between nodes whose TCP packets are delayed and dropped, and prints what happened.

    unshare --net python -m tests.distance.packet_loss DIRECTORY ROWS [--full-envelopes]

The nodes listen at one address of a TUN device, and dial each other at a second address. A mirror
swaps the two addresses of each packet, which keeps its checksums valid, and sends it back later.
Unlike netem, this needs no optional kernel module. Clients use loopback.
"""

import argparse
import asyncio
import fcntl
import json
import multiprocessing
import os
import select
import struct
import subprocess
import time
from collections import deque
from dataclasses import asdict
from pathlib import Path
from random import Random

import tomlkit
from tests.distance.payouts import pay_out

from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.layout import HOST
from tallystick_cluster.manage import start_all, stop_nodes

LOCAL, MIRROR = "192.0.2.1", "192.0.2.2"
ROUND_TRIP_S, LOSS = 0.15, 0.01
# From linux/if_tun.h.
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def open_device() -> int:
    if subprocess.check_output(["ip", "link", "show", "up"]):
        raise SystemExit("This needs an empty network namespace. Run it with `unshare --net`.")
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"mirror", _IFF_TUN | _IFF_NO_PI))
    for command in (
        "link set lo up",
        f"address add {LOCAL}/32 dev mirror",
        "link set mirror up",
        f"route add {MIRROR} dev mirror congctl cubic",  # BBR would hardly notice the loss
    ):
        subprocess.run(["ip", *command.split()], check=True)
    return device


def reflect(device: int, is_lossy, dropped) -> None:
    """Returns each IPv4 packet to its sender, but drops some once `is_lossy` is set."""
    random, delayed = Random(1), deque()
    while True:
        wait_s = max(0, delayed[0][0] - time.monotonic()) if delayed else None
        if select.select([device], [], [], wait_s)[0]:
            packet = os.read(device, 65_536)
            if is_lossy.is_set() and random.random() < LOSS:
                dropped.value += 1
            elif packet[0] >> 4 == 4:
                swapped = packet[:12] + packet[16:20] + packet[12:16] + packet[20:]
                delayed.append((time.monotonic() + ROUND_TRIP_S / 2, swapped))
        while delayed and delayed[0][0] <= time.monotonic():
            os.write(device, delayed.popleft()[1])


def move_behind_mirror(path: Path) -> None:
    settings = tomlkit.parse(path.read_text())
    settings["listen_peer"] = settings["listen_peer"].replace(HOST, LOCAL)
    for node in settings["nodes"].values():
        node["peer"] = node["peer"].replace(HOST, MIRROR)
    path.write_text(tomlkit.dumps(settings))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("rows", type=int)
    parser.add_argument("--full-envelopes", dest="adaptive", action="store_false")
    options = parser.parse_args()
    forking = multiprocessing.get_context("fork")
    is_lossy, dropped = forking.Event(), forking.Value("i")
    forking.Process(target=reflect, args=(open_device(), is_lossy, dropped), daemon=True).start()
    layout = make_cluster(options.directory, 3, GenesisParameters())
    for node in layout.nodes:
        move_behind_mirror(layout.node_directory(node.raft_id) / "node.toml")
    try:
        start_all(layout, 60)
        seen = asyncio.run(pay_out(layout, is_lossy.set, options.rows, adaptive=options.adaptive))
    finally:
        stop_nodes(layout)
    print(json.dumps(asdict(seen) | {"dropped_packets": dropped.value}))


if __name__ == "__main__":
    main()
