"""Present operators restore from a snapshot, although the log of their appointment is lost."""

import shutil
import time
from dataclasses import replace
from pathlib import Path

import pytest
from tests.earlier_clock import earlier_clock
from tests.node.salvage.small_ledger import (
    ARCHIVE,
    DAYS,
    NODE,
    Site,
    attempt,
    client_of,
    remove,
    run,
    running,
)

from tallystick import PrincipalType, Signer, SigningKey
from tallystick.keys.keyfile import KeyFile, read_key_file, write_key_file
from tallystick_admin.backup.archive.files import Backup
from tallystick_cluster.layout import create_cluster
from tallystick_ledger.governance.restore import (
    ProvedDecision,
    Restoration,
    encode_all,
    hash_of,
    sign,
)

pytestmark = pytest.mark.extended

DAY_S = 86_400
DECIDE = f"restore archive {NODE} --decide --yes --accept-loss -k cluster/keys/heir.key"


class InheritedSite(Site):
    """The founder hands over to an heir in epoch 2."""

    def pay(self):
        sequence = super().pay()
        if len(self.payments) == 1:
            heir = SigningKey(b"h" * 32)
            with client_of("operator") as client:
                principal = client.principals.register(heir, PrincipalType.OPERATOR).id
                client.keys.revoke(client.signer.key.public_key, signer=Signer(heir, principal))
            write_key_file(Path("cluster/keys/heir.key"), KeyFile(heir, principal))
        return sequence


def require_no_rollback_by_the_founder():
    """Its decision goes back to its own time, which is before the audit's snapshot."""
    backup = Backup(ARCHIVE)
    (first,) = backup.restorations
    later = replace(Restoration.parse(first.text), time_ns=time.time_ns(), before=hash_of(first))
    founder = read_key_file(Path("cluster/keys/operator.key")).key
    Path("forged").write_text(encode_all([first, sign(later.encode(), backup.genesis, founder)]))
    run("audit archive --resume progress")
    assert "had left office" in attempt("audit archive --resume progress --restored forged")
    run("audit archive --from-epoch")
    assert "later restore point" in attempt("audit archive --from-epoch --restored forged")


@pytest.mark.usefixtures("empty_site")
def test_an_archive_without_its_first_epochs_is_restored_twice(tmp_path):
    site = InheritedSite(Path.cwd(), tmp_path / "older")
    with earlier_clock((sum(DAYS) + 2) * DAY_S) as behind_ns:
        create_cluster(Path("cluster").resolve(), node_count=1, now_ns=time.time_ns())
        site.prepare(behind_ns)
    require_no_rollback_by_the_founder()
    remove("epochs/000000000[1-3]-*.epoch")
    for count in (2, 3):
        shutil.rmtree(NODE)
        assert "was revoked" in attempt(DECIDE.replace("heir", "operator"))
        run(DECIDE)
        with running(), client_of("auditor") as client:
            site.require_balance()
            site.changes[site.pay()] = 10
            notes = client.proofs.restorations()
            run("backup archive -k auditor -p cluster")
        assert [isinstance(x, ProvedDecision) for x in notes] == [False, True, True][:count]
        run("audit archive --from-epoch")
        (ARCHIVE / "RESTORED").unlink()  # the immutable copy has the proofs too
