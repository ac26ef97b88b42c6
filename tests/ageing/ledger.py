"""Three node processes, with the SDK, raw RPCs and in-process commands to reach them."""

import json
import os
import random
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import grpc
from tests.ageing.clock import TIMEOUT_S, wait_for
from typer.testing import CliRunner

from tallystick import Client, KeyFile, Scope, Signer, SigningKey, write_key_file
from tallystick.profile import FILE_NAME, write_profile
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_admin.node_status import DIRECT
from tallystick_cli import app
from tallystick_cluster import manage, membership
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.signing import read_token
from tallystick_node.clients.access import RULES
from tallystick_proto.v1 import changes_pb2, idempotency_pb2, ledger_pb2, monitoring_pb2

USD = 10**9
RPCS = {x.rpartition("/")[2]: x for x in RULES if "tallystick" in x and ".Peer/" not in x}
_MESSAGES = vars(idempotency_pb2) | vars(ledger_pb2) | vars(monitoring_pb2) | vars(changes_pb2)
_MESSAGES |= {f"WatchChanges{x}": _MESSAGES[f"ListChanges{x}"] for x in ("Request", "Response")}
_NODE_SETTINGS = {
    "TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK": "true",  # to a node, a jump looks like a wrong clock
    "TALLYSTICK_RAFT__TICK_MS": "150",  # fewer heartbeats, and no elections on a busy machine
    "TALLYSTICK_WORK__CHECKPOINT_EVERY_BYTES": "65536",
}


class _FewKeys(GenesisParameters):
    """With this quota, a key is pruned after 4 rotations instead of 250."""

    def genesis(self, *arguments):
        genesis = super().genesis(*arguments)
        return replace(genesis, caps=replace(genesis.caps, keys=16))


class Ledger:
    """`keys` has the current signers by name. `used` has the RPCs, commands and pages that ran."""

    def __init__(self, stack: ExitStack, rng: random.Random, node_count: int = 3) -> None:
        self.stack, self.rng = stack, rng
        self.directory = manage.cluster_directory(None).resolve()
        self.keys: dict[str, Signer] = {}
        self.used: set[str] = set()
        self._channels = {}
        self._node_rng = random.Random(rng.random())
        os.environ.update(_NODE_SETTINGS)
        terms = _FewKeys(rules_version=2)
        layout = create_cluster(
            self.directory, node_count=node_count, now_ns=time.time_ns(), terms=terms
        )
        endpoints = tuple(layout.endpoints)
        write_profile(self.directory / FILE_NAME, endpoints=endpoints, key="keys/operator.key")
        stack.callback(lambda: manage.stop_nodes(self.layout))
        manage.start_all(layout, TIMEOUT_S)
        client = Client.from_profile(self.directory, read_deadline_s=30)
        self.client = stack.enter_context(client)
        self.keys["operator"] = client.signer
        self.add_key("operator", Scope.AUDIT)
        self.register("treasury")
        self.command("unit new USD --issuer treasury --exponent 9")

    @property
    def layout(self) -> ClusterLayout:
        return ClusterLayout.open(self.directory)

    @property
    def auditor(self) -> Signer:
        return self.keys["operator.audit"]

    @property
    def book(self):
        return load_book(self.directory)

    def new_key(self) -> SigningKey:
        return SigningKey(self.rng.randbytes(32))

    def save_key(self, name: str, key: SigningKey, principal: bytes) -> Signer:
        path = self.directory / "keys" / f"{name}.key"
        write_key_file(path, KeyFile(key, principal, name), replace=True)
        self.keys[name] = Signer(key, principal, name)
        return self.keys[name]

    def register(self, name: str, *principal_type) -> Signer:
        key, book = self.new_key(), self.book
        book.principals[name] = self.client.principals.register(key, *principal_type).id
        book.save()
        return self.save_key(name, key, book.principals[name])

    def add_key(self, owner: str, scope: Scope) -> Signer:
        """Adds a key with a name such as `buyer.spend`."""
        key, signer = self.new_key(), self.keys[owner]
        self.client.keys.add(key, scope, signer=signer)
        return self.save_key(f"{owner}.{scope.name.lower()}", key, signer.principal)

    def rotate(self, name: str) -> None:
        key, old = self.new_key(), self.keys[name]
        self.client.keys.rotate(key, signer=old)
        self.save_key(name, key, old.principal)

    def open_account(self, owner: str, unit: str = "USD", funds: int = 0) -> bytes:
        """Opens an account with a name such as `buyer.USD`."""
        book = self.book
        account = self.client.accounts.open(unit, signer=self.keys[owner]).id
        book.accounts[f"{owner}.{unit}"] = AccountEntry(account, unit)
        book.save()
        if funds:
            self.client.units.issue(unit, account, funds, signer=self.keys["treasury"])
        return account

    def command(self, line: str, exit_codes=(0,)) -> str:
        """Runs a `tallystick` command in this process, and returns its output."""
        words = shlex.split(line)
        self.used |= {words[0], " ".join(words[:2])}
        try:
            result = CliRunner().invoke(app, words, catch_exceptions=False)
        except Exception:
            self.check_nodes()
            raise
        assert result.exit_code in exit_codes, f"tallystick {line}: {result.output}"
        return result.stdout

    def json(self, line: str, exit_codes=(0,)):
        return json.loads(self.command(f"{line} --json", exit_codes))

    def serve(self, stack: ExitStack, line: str, log: Path) -> str:
        """Starts a server command, and returns its first line of output. `stack` stops it."""
        words = shlex.split(line)
        self.used.add(" ".join(words[:2]))
        command = [sys.executable, "-c", "from tallystick.cli import main; main()", *words]
        with log.open("a") as errors:
            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True)
        stack.enter_context(process)
        stack.callback(process.terminate)
        first = process.stdout.readline()
        assert first, log.read_text()
        return first.strip()

    def rpc(self, name: str, **fields):
        """Calls a random node with the AUDIT key. Of a stream, returns the first response."""
        self.used.add(name)
        request = _MESSAGES[f"{name}Request"](**fields).SerializeToString()
        address = self._node_rng.choice(self.layout.endpoints)
        (response,) = wait_for(lambda: self._attempt(address, RPCS[name], request), name)
        return _MESSAGES[f"{name}Response"].FromString(response)

    def _attempt(self, address: str, method: str, request: bytes) -> list[bytes]:
        if address not in self._channels:
            credentials = grpc.ssl_channel_credentials(self.layout.ca_pem)
            channel = grpc.secure_channel(address, credentials, DIRECT)
            self._channels[address] = self.stack.enter_context(channel)
        until_ns = time.time_ns() + manage.TOKEN_LIFETIME_NS
        token = read_token.sign(self.auditor.key, self.client.ledger_id, method, request, until_ns)
        options = {"timeout": TIMEOUT_S, "metadata": [(read_token.METADATA_KEY, token.encode())]}
        try:
            if "/Watch" in method:
                return [next(self._channels[address].unary_stream(method)(request, **options))]
            return [self._channels[address].unary_unary(method)(request, **options)]
        except grpc.RpcError as error:
            self.check_nodes()
            if error.code() is not grpc.StatusCode.UNAVAILABLE:  # as during an election
                raise
            return []

    def check_nodes(self) -> None:
        """Ends the run if a node has exited."""
        layout = self.layout
        for node in layout.nodes:
            if manage.process_of(layout, node.raft_id) is None:
                sys.exit(
                    f"FAULT: node {node.raft_id} exited: {manage.log_tail(layout, node.raft_id)}"
                )

    def invite_a_node_that_never_starts(self) -> None:
        _, address = membership._prepare(self.layout, 4)
        membership._invite(self.layout, address)

    def restart(self) -> None:
        self.check_nodes()
        manage.stop_nodes(self.layout)
        manage.start_all(self.layout, TIMEOUT_S)
