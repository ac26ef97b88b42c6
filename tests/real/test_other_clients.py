"""Clients in Go and JavaScript, and the SDK behind nginx and in Jupyter, against real nodes."""

import base64
import hashlib
import os
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest
from google.protobuf import json_format
from tests.cluster.nodes import nodes_in
from tests.cluster.readme import FIRST_OUTPUT, readme_program

from tallystick import AccountRow, Client, Signer, SigningKey, Transfer, errors
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.profile import load_profile
from tallystick.results import OUTCOME
from tallystick.texts.address_book import load_book
from tallystick_cluster.layout import free_addresses
from tallystick_cluster.testing import running
from tallystick_ledger.signing import read_token
from tallystick_node.peers.identity import CERTIFICATE_FILE, KEY_FILE
from tallystick_proto.transport import wire
from tallystick_proto.v1 import changes_pb2, ledger_pb2

pytestmark = [pytest.mark.real, pytest.mark.timeout(900), pytest.mark.extended]

ROOT = Path(__file__).resolve().parents[2]
GUIDE = (ROOT / "docs/reference/grpc.md").read_text()
PROXY_GUIDE = (ROOT / "docs/operations/load-balancers.md").read_text()
BINARIES = Path(sys.executable).parent
NGINX = """
daemon off; master_process off; pid pid; events {}
http {
    access_log off; client_body_temp_path t; proxy_temp_path t;
    fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    server { listen %s http2; %s }
}
"""
RUN_CELL = """
import sys
from jupyter_client.manager import run_kernel
with run_kernel() as kernel:
    reply = kernel.execute_interactive(sys.argv[1], timeout=120, allow_stdin=False)
sys.exit(reply["content"]["status"] != "ok")
"""


def code_block(text, language):
    return re.search(rf"```{language}\n(.*?)```", text, re.DOTALL)[1]


@pytest.fixture(scope="module")
def example():
    path = f"{BINARIES}{os.pathsep}{os.environ['PATH']}"
    command = ["bash", "-ec", code_block(GUIDE, "sh")]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"PATH": path}, check=True)
    return ROOT / "docs/examples/go/bin/pay"


@pytest.fixture
def ledger(tmp_path):
    with nodes_in(tmp_path) as nodes:
        nodes.start()
        nodes.ready()
        layout, key = nodes.layout, SigningKey(os.urandom(32))
        with Client(layout.endpoints, layout.genesis, tls=layout.ca_pem) as client:
            operator = layout.operator_key
            payer = Signer(key, client.principals.register(key, signer=operator).id)
            unit = client.units.create("TOKEN", 0, payer.principal, signer=operator).id
            accounts = [client.accounts.open(unit, signer=payer).id for _ in range(2)]
            client.units.issue(unit, accounts[0], 100_000, signer=payer)
            write_key_file(tmp_path / "payer.key", KeyFile(key))
            yield SimpleNamespace(
                nodes=nodes, client=client, payer=payer, accounts=accounts, home=tmp_path
            )


def pay(example, ledger, amount, key, endpoints=None):
    layout = ledger.nodes.layout
    words = ["-nodes", ",".join(endpoints or layout.endpoints), "-dir", layout.directory]
    words += ["-key", "payer.key", "-amount", str(amount), "-idempotency-key", key]
    words += ["-from", ledger.accounts[0].hex(), "-to", ledger.accounts[1].hex()]
    done = subprocess.run(
        [example, *words], cwd=ledger.home, capture_output=True, text=True, check=False
    )
    assert (done.returncode == 0) == done.stdout.startswith("paid")
    return done.stdout + done.stderr


@contextmanager
def intercepting(nodes, raft_id, change):
    """Yields an address that forwards calls to a node, and passes responses through `change`."""

    class Forwarder(grpc.GenericRpcHandler):
        def service(self, details):
            def forward(request, context):
                token = [each for each in details.invocation_metadata if each.key.endswith("-bin")]
                with nodes.channel(raft_id) as channel:
                    response = channel.unary_unary(details.method)(request, 30, token)
                return change(details.method, response, context)

            return grpc.unary_unary_rpc_method_handler(forward)

    identity = nodes.directory(raft_id) / "identity"
    pair = tuple((identity / name).read_bytes() for name in (KEY_FILE, CERTIFICATE_FILE))
    server = grpc.server(ThreadPoolExecutor(2), [Forwarder()])
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        server.stop(None)


def test_go_example_pays_once_through_a_failover(example, ledger):
    nodes = ledger.nodes
    assert "balance: 98500" in pay(example, ledger, 1_500, "invoice-17")
    (receipt,) = ledger.home.glob("*.tlog-proof")
    genesis = nodes.layout.directory / "genesis.bin"
    subprocess.run([BINARIES / "tallystick", "verify", receipt, "--genesis", genesis], check=True)
    assert "not paid again" in pay(example, ledger, 1_500, "invoice-17")
    with pytest.raises(errors.ReferenceUsed):
        ledger.client.payments.transfer(
            *ledger.accounts, 1_500, idempotency_key="invoice-17", signer=ledger.payer
        )
    leader = nodes.leader()

    def die_before_responding(_method, _response, context):
        nodes.kill(leader)
        context.abort(grpc.StatusCode.UNAVAILABLE, "the connection broke")

    with intercepting(nodes, leader, die_before_responding) as address:
        output = pay(example, ledger, 500, "invoice-18", [address, *nodes.layout.endpoints])
    assert "balance: 98000" in output
    assert not nodes.is_running(leader)
    assert ledger.client.accounts.balance(ledger.accounts[1], signer=ledger.payer) == 2_000


def test_go_example_captures_a_hold_at_the_cards_prices(example, tmp_path):
    prices = tmp_path / "prices.csv"
    prices.write_text("model,input,output,cache_read\nm,1.5,6,0.0025\nother,9,9,9\n")
    with running(tmp_path / "dev", "--prices", str(prices)) as dev, dev.client("shop") as shop:
        (card,) = shop.cards(owner=shop.principal)
        book, keys = load_book(dev.directory), dev.directory / "keys"
        words = ["-nodes", ",".join(load_profile(dev.directory).endpoints), "-dir", dev.directory]
        words += ["-key", keys / "acme.key", "-seller-key", keys / "shop.key", "-amount", "9000000"]
        words += ["-from", book.account("acme.USD").hex(), "-to", book.account("shop.USD").hex()]
        words += ["-card", card.card.hex(), "-model", "m", "-idempotency-key", "job-1"]
        words += ["-usage", "input=1500,output=200,cache_read=1"]
        first, again = (
            subprocess.run([example, *words], capture_output=True, text=True, check=False)
            for _ in range(2)
        )
        cost = 1_500 * 1_500 + 200 * 6_000 + 3  # 2.5 is rounded up
        assert first.stdout.endswith(f"paid: {cost}\nbalance: {100 * 10**9 - cost}\n"), first.stderr
        assert "result code 83" in again.stderr
        assert shop.accounts.get("shop.USD").credits_posted == cost


@pytest.mark.parametrize("changes_leaf", [False, True])
def test_go_example_rejects_a_forged_success(example, ledger, changes_leaf):
    forged = []

    def forge(method, response, _context):
        if method != f"/{wire.SERVICE}/GetReceipt":
            return response
        receipt = ledger_pb2.GetReceiptResponse.FromString(response).receipt
        encoded = re.search(rb"extra (\S+)", receipt)[1]
        extra = bytearray(base64.b64decode(encoded))
        extra[492:508] = bytes(16)  # the result
        if changes_leaf:
            extra[300:332] = hashlib.sha256(bytes(17)).digest()  # the results root
        forged.append(receipt.replace(encoded, base64.b64encode(extra)))
        return ledger_pb2.GetReceiptResponse(receipt=forged[-1]).SerializeToString()

    with intercepting(ledger.nodes, ledger.nodes.leader(), forge) as address:
        output = pay(example, ledger, 10**6, "too-much", [address, *ledger.nodes.layout.endpoints])
    assert forged
    assert "refused with result code 150" in output


@pytest.mark.parametrize("code", [0, 9])
def test_go_example_ignores_a_false_outcome(example, ledger, code):
    """One node reports a rejection, or a wrong sequence number together with the true receipt."""
    sequences = []

    def lie(method, response, _context):
        if method == wire.SUBMIT_METHOD:
            sequences.append(OUTCOME.unpack(wire.decode_submit_response(response).outcomes)[3])
            return wire.encode_submit_response(wire.SubmitResponse(OUTCOME.pack(code, 0, 1, 2, 0)))
        if method.endswith("GetReceipt"):
            receipt = ledger.client.proofs.receipt(
                ledger.accounts[0], sequences[0], signer=ledger.payer
            )
            return ledger_pb2.GetReceiptResponse(
                receipt=receipt.encode().encode()
            ).SerializeToString()
        return response

    with intercepting(ledger.nodes, ledger.nodes.leader(), lie) as address:
        output = pay(example, ledger, 1, "once", [address, *ledger.nodes.layout.endpoints])
    assert f"paid: sequence number {sequences[0]}\nbalance: 99999" in output
    assert ("envelope code 9" if code else "another envelope or sequence number") in output


def first_response(program, ledger, method, request, response):
    """Calls the leader with grpc-js, or with grpcurl, which learns the API by reflection."""
    nodes, path = ledger.nodes, f"tallystick.v1.{method}"
    signed = f"/{path}", request.SerializeToString(), time.time_ns() + 30 * 10**9
    token = read_token.sign(ledger.payer.key, ledger.client.ledger_id, *signed).encode()
    token, text = base64.b64encode(token).decode(), json_format.MessageToJson(request)
    ca, address = nodes.layout.directory / "ca.pem", nodes.address(nodes.leader())
    if program == "grpcurl":
        command = [ROOT / ".build/real/grpcurl/bin/grpcurl", "-cacert", ca, "-d", text]
        command += ["-rpc-header", f"{read_token.METADATA_KEY}: {token}", address, path]
    else:
        command = ["node", ROOT / ".build/real/node/grpc.mjs", ROOT / "proto", ca]
        command += [address, method, text, token]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        output = ""
        while not output.endswith("}\n") and (line := process.stdout.readline()):
            output += line
        process.terminate()
    return json_format.Parse(output, response)


@pytest.mark.parametrize("program", ["grpc-js", "grpcurl"])
def test_another_client_pays_reads_and_streams(ledger, program):
    payee, start = ledger.accounts[1], ledger.client.history.cursor(signer=ledger.payer)
    for method in ("Ledger/Submit", "Ledger/SubmitStream"):
        draft = ledger.client.draft(ledger.payer)
        draft.add(Transfer(*ledger.accounts, 7))
        request = ledger_pb2.SubmitRequest(envelopes=draft.seal().envelope)
        paid = first_response(program, ledger, method, request, ledger_pb2.SubmitResponse())
        assert (OUTCOME.unpack(paid.outcomes)[0], paid.results) == (0, b"")
    request = ledger_pb2.GetRowsRequest(table=AccountRow.TABLE, keys=payee)
    read = first_response(program, ledger, "Ledger/GetRows", request, ledger_pb2.GetRowsResponse())
    assert AccountRow.decode(read.rows).credits_posted == 14
    request = changes_pb2.ListChangesRequest(accounts=payee, from_sequence=start.next_sequence)
    changes = changes_pb2.ListChangesResponse()
    first_response(program, ledger, "Changes/WatchChanges", request, changes)
    assert changes.accounts == payee * 2


def test_full_envelopes_pass_through_nginx_with_the_guides_settings(ledger):
    nodes, (address,) = ledger.nodes, free_addresses(1)
    leader = nodes.leader()
    location = code_block(PROXY_GUIDE, "nginx").replace(
        "node1.example.org:7401", nodes.address(leader)
    )
    (ledger.home / "conf").write_text(
        NGINX % (address, location.replace("node-1", f"node-{leader}"))
    )
    (ledger.home / "ca.pem").write_bytes(nodes.layout.ca_pem)
    program = shutil.which("nginx") or "/usr/sbin/nginx"
    with subprocess.Popen([program, "-p", ledger.home, "-e", "stderr", "-c", "conf"]) as nginx:
        try:
            with Client([address], nodes.layout.genesis, tls=None, signer=ledger.payer) as client:
                payer, payee = ledger.accounts
                for _ in range(4):
                    client.payments.transfer_many(payer * 8_190, payee * 8_190, [1] * 8_190)
                assert client.accounts.balance(payee) == 4 * 8_190
        finally:
            nginx.terminate()


def test_the_readmes_program_runs_in_a_notebook(tmp_path):
    (packages,) = ROOT.glob(".build/real/jupyter/lib/*/site-packages")
    variables = os.environ | {"PYTHONPATH": str(packages), "HOME": str(tmp_path)}

    def run(*command):
        done = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    with readme_program(tmp_path) as cell:
        output = run(sys.executable, "-c", RUN_CELL, cell)
    assert FIRST_OUTPUT.strip() in output
    assert "AsyncClient" not in output
