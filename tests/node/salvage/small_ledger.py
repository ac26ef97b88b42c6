"""A small ledger that was restored once and has deleted old log, and an operator's commands."""

import hashlib
import json
import shutil
import ssl
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from anyio.from_thread import start_blocking_portal
from tests.cluster import nodes
from tests.node.archive_tools import archive_once
from tests.node.history_tools import node_at
from typer.testing import CliRunner

from tallystick import Client, Scope, Signer, SigningKey
from tallystick.errors import TallystickError
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_admin.backup.archive.files import Backup
from tallystick_cli import app
from tallystick_ledger.records import Authority, AuthorityOperation
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.epochs.table_file import clear_cache

# Epochs 1 to 3 are only in the archive, 4 to 6 are also on the node, and 6 has the newest snapshot.
DAYS = (1, 20, 60, 60, 20, 1, 1, 1)
NODE, ARCHIVE = Path("cluster/node-1"), Path("archive")
CHECK = "restore archive --keep cluster/keep"
RESTORE = f"restore archive {NODE} --decide --yes -k cluster/keys/operator.key"
AS_AUDITOR = "-k auditor -p cluster"

until = partial(nodes.until, poll_s=0.01)  # these conditions are cheap


def attempt(line):
    """Returns a command's JSON output, or its error as text."""
    clear_cache()
    done = CliRunner().invoke(app, [*line.split(), "--json"])
    if not isinstance(done.exception, TallystickError | None):
        raise done.exception
    return str(done.exception) if done.exit_code else json.loads(done.stdout)


def run(line):
    output = attempt(line)
    assert isinstance(output, dict), output
    return output


def remove(*patterns):
    for pattern in patterns:
        for path in ARCHIVE.glob(pattern):
            path.unlink()


def contents_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def client_of(name):
    return Client.from_profile("cluster", key=Path(f"cluster/keys/{name}.key"))


@contextmanager
def running():
    """Runs the node on a thread of this process."""
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(node_at(NODE.resolve())) as node,
    ):
        with client_of("operator") as client:
            client.status(linearizable=True, deadline_s=60)
        yield node
        # Work that is abandoned halfway would keep the store locked in this process.
        _await_whole_round(node)


def _await_whole_round(node):
    """A round takes every step of deletion that is due, so the time limit applies to each step."""
    rounds = partial(node.metrics.registry.get_sample_value, "tallystick_archive_rounds_total")
    if (before := rounds()) is None:  # the node has no archive
        return

    def is_idle_or_past(base):
        return rounds() >= before + 2 or node.store.base != base

    while rounds() < before + 2:
        until(partial(is_idle_or_past, node.store.base), "the node is idle or deletes")


def publish(node):
    """Brings the archive up to date, with a note for its last epoch that the node keeps too."""
    backup = Backup(ARCHIVE)
    with client_of("auditor") as client:
        archive_once(client, backup)
        last = backup.contents.epoch.number
        until(lambda: len(node.archive.signer.summaries) == last, "the node verifies")
        archive_once(client, backup)
    until(lambda: [*NODE.glob(f"db/epochs/{last:010}-*.note")], "the node keeps the note")


@dataclass
class Site:
    """The prepared files in `folder`, with an earlier copy of them in `older`.

    `payments` has the sequence number of a payment in each epoch, and `changes` the change of the
    payee's balance by each record.
    """

    folder: Path
    older: Path
    payments: dict[int, int] = field(default_factory=dict)
    changes: dict[int, int] = field(default_factory=dict)

    def start_archive(self):
        """Gives the new cluster in the working directory accounts, a payment and a backup."""
        with (NODE / "node.toml").open("a") as file:
            file.write('\n[archive]\nurl = "../../archive"\npoll_s = 0.02\n')
        back_up_keys(NODE)
        with running():
            self._open_accounts()
            self._pay(1)
            run(f"backup archive {AS_AUDITOR}")

    def prepare(self, behind_ns):
        """Fills the new cluster in the working directory."""
        self.start_archive()
        shutil.rmtree(NODE)
        run(RESTORE)
        for epochs in (range(2, 8), range(8, 10)):
            shutil.rmtree(self.older, ignore_errors=True)
            shutil.copytree(self.folder, self.older)
            with running() as node:
                for epoch in epochs:
                    behind_ns[0] -= DAYS[epoch - 2] * DAY_NS
                    self._pay(epoch)
                    publish(node)
        with running() as node, client_of("owner") as client:
            self.changes[client.payments.refund(self.payments[5], 1).sequence] = -1
            publish(node)
            until(lambda: node.store.base.number == 6 and not node.store.is_untidy, "deletion")

    def require_balance(self, last_sequence=2**63):
        """Requires the running node to have exactly the payments up to a record."""
        kept = (change for sequence, change in self.changes.items() if sequence <= last_sequence)
        with client_of("owner") as client:
            assert client.accounts.balance(self.payee) == sum(kept)

    def pay(self):
        with client_of("owner") as client:
            return client.payments.transfer(self.payer, self.payee, 10).sequence

    def _pay(self, epoch):
        self.payments[epoch] = sequence = self.pay()
        self.changes[sequence] = 10

    def _open_accounts(self):
        auditor, owner = SigningKey(b"a" * 32), SigningKey(b"o" * 32)
        ca = ssl.PEM_cert_to_DER_cert(Path("cluster/ca.pem").read_text())
        with client_of("operator") as client:
            client.keys.add(auditor, Scope.AUDIT)
            signer = Signer(owner, client.principals.register(owner).id)
            unit = client.units.create("USD", 0, signer.principal).id
            self.payer, self.payee = (client.accounts.open(unit, signer=signer).id for _ in "12")
            client.units.issue(unit, self.payer, 1_000, signer=signer)
            draft = client.draft()  # so that there is a members file
            draft.add(Authority(AuthorityOperation.ADD, hashlib.sha256(ca).digest()))
            client.submit(draft.seal())
            keys = Path("cluster/keys")
            write_key_file(keys / "auditor.key", KeyFile(auditor, client.signer.principal))
            write_key_file(keys / "owner.key", KeyFile(owner, signer.principal))
