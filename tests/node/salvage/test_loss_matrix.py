"""Damages each kind of file, follows the printed advice, and compares the loss with the manual."""

import random
import re
import shutil
import subprocess
import sys
from contextlib import chdir, suppress
from pathlib import Path

import pytest
from tests.node.salvage.small_ledger import (
    ARCHIVE,
    AS_AUDITOR,
    CHECK,
    NODE,
    RESTORE,
    attempt,
    contents_of,
    publish,
    run,
    running,
    until,
)

from tallystick_admin.backup.archive.files import Backup
from tallystick_node.applying.segment_writer import SegmentBuilder

pytestmark = pytest.mark.extended

ROOT = Path(__file__).parents[3]
DAMAGES = ("deleted", "truncated", "corrupted", "older")
# The first column of the manual's tables, and a pattern whose last match is damaged.
ARCHIVE_FILES = {
    "backup.json": "backup.json",
    "signed.json": "signed.json",
    "genesis.bin": "genesis.bin",
    "members-*.json": "members-*.json",
    "RESTORED": "RESTORED",
    "epochs/*.note": "epochs/*.note",
    "epochs/*.members": "epochs/*.members",
    "epochs/*.restored": "epochs/*.restored",
    "The newest snapshot": "epochs/*.snapshot",
    "An older snapshot": "epochs/*04-*.snapshot",
    "An epoch that has left the nodes": "epochs/*02-*.epoch",
    "An epoch that nodes keep": "epochs/*04-*.epoch",
    "An epoch that a recent refund cites": "epochs/*05-*.epoch",
    "The epoch of the newest snapshot": "epochs/*06-*.epoch",
    "A later epoch": "epochs/*.epoch",
    "open/*": "open/*",
}
NODE_FILES = (
    "node.toml",
    "genesis.bin",
    "identity/ledger.seed",
    "identity/node.pem",
    "identity/node-key.pem",
    "identity/ca.pem",
    "INCARNATION",
    "RESTORED",
    "members-*.json",
    "reads.sqlite",
    "db/SYNCED",
    "db/checkpoints/*",
    "db/segments/*",
    "db/epochs/*.snapshot",
    "db/epochs/*.epoch",
    "db/epochs/*.note",
    "db/rocks/CURRENT",
    "db/rocks/MANIFEST-*",
    "db/rocks/*.log",
    "db/rocks/*.sst",
)
# `-k sample` selects these cases.
RESTORE_SAMPLE = (
    (("backup.json", "older"),),
    (("The newest snapshot", "corrupted"),),
    (("A later epoch", "deleted"), ("signed.json", "truncated")),
)
REPAIR_SAMPLE = ((("open/*", "truncated"), ("An epoch that nodes keep", "deleted")),)
NODE_SAMPLE = (
    (("db/rocks/*.log", "truncated"),),
    (("db/segments/*", "corrupted"),),
    (("db/epochs/*.snapshot", "deleted"), ("db/checkpoints/*", "truncated")),
)


def damages_of(kind):
    """Returns the damages that apply. A file in `epochs/` has no older version."""
    return DAMAGES[:-1] if "epochs/" in ARCHIVE_FILES.get(kind, kind) else DAMAGES


def further_cases(kinds, pair_count, sample):
    """Returns each damage of each kind of file, and seeded pairs, without the sample."""
    generator = random.Random(1)
    singles = [((kind, how),) for kind in kinds for how in damages_of(kind)]
    pairs = [
        tuple((x, generator.choice(damages_of(x))) for x in generator.sample([*kinds], 2))
        for _ in range(pair_count)
    ]
    return [each for each in singles + pairs if each not in sample]


def named(prefix, some):
    return [pytest.param(x, id=f"{prefix}: {', '.join(map(' '.join, x))}") for x in some]


def damage(site, path, how):
    """Damages a file, and returns whether that has changed it."""
    before, older = path.read_bytes(), site.older / path
    middle = len(before) // 2
    if how == "truncated":
        path.write_bytes(before[:middle])
    elif how == "corrupted":
        path.write_bytes(before[:middle] + bytes([before[middle] ^ 1]) + before[middle + 1 :])
    elif how == "older" and older.exists():
        path.write_bytes(older.read_bytes())
    else:
        path.unlink()
    return not path.exists() or path.read_bytes() != before


def damage_archive(site, case):
    paths = {kind: max(ARCHIVE.glob(ARCHIVE_FILES[kind])) for kind, _ in case}
    paths["open/*"] = ARCHIVE / Backup(ARCHIVE).contents.parts[-1].name
    return sum(damage(site, paths[kind], how) for kind, how in case)


def documented_loss(kind, column, section="Files of an archive"):
    page = (ROOT / "docs/reference/recovery.md").read_text().replace("`", "")
    rows = (
        line.strip("| ").split(" | ")
        for line in page.partition(f"## {section}")[2].splitlines()
        if line.startswith("| ")
    )
    return next(row[column] for row in rows if kind in row[0].split(", "))


REST = further_cases(ARCHIVE_FILES, 12, RESTORE_SAMPLE)


@pytest.mark.parametrize("case", named("sample", RESTORE_SAMPLE) + named("full", REST))
def test_archive_is_damaged_and_all_nodes_are_lost(site, case):
    if not damage_archive(site, case):
        return
    shutil.rmtree(NODE)
    before, checked = contents_of(ARCHIVE), attempt(CHECK)
    assert contents_of(ARCHIVE) == before
    if any(how == "deleted" for _, how in case):
        assert "is damaged" in checked
    if isinstance(restored := attempt(RESTORE), str):
        assert "add --accept-loss" in restored
        assert "A restore would lose" in checked
        assert not (NODE / "INCARNATION").exists()
        warning, restored = restored, run(f"{RESTORE} --accept-loss")
        assert all(each in warning for each in restored["losses"])
    last, losses = restored["last_sequence"], " ".join(restored["losses"])
    if last < max(site.changes):
        assert f"records {last + 1} to " in losses or "possible_loss" in restored
    if len(case) == 1:
        for word in ("history", "payments"):
            assert word not in losses or word in documented_loss(case[0][0], 2)
        assert last >= max(site.changes) or "payments" in losses
    with running() as node:
        site.require_balance(last)
        site.pay()
        publish(node)


@pytest.mark.parametrize("case", named("sample", REPAIR_SAMPLE) + named("full", REST[::2]))
def test_archive_is_damaged_while_the_ledger_runs(site, case):
    damage_archive(site, case)
    if not isinstance(checked := attempt(CHECK), str):
        return
    advised = re.findall(r"`tallystick (.+?)`", checked)[-1]
    with running():
        for option in (f"--copy {NODE}/db", "--accept-loss", ""):
            if not isinstance(repaired := attempt(f"{advised} {AS_AUDITOR}"), str):
                break
            assert option.partition(" ")[0] in repaired
            advised += f" {option}"
    checked = run(CHECK)
    assert checked["last_sequence"] >= max(site.changes)
    if "lost_history" in checked:
        assert any("history" in documented_loss(kind, 1) for kind, _ in case)


def crash_after_payments(site):
    """Leaves the node as a power cut would, with log in a segment and in the write-ahead log.

    Returns the last record, which the archive has too.
    """

    def unchanging_files():
        with suppress(FileNotFoundError):  # RocksDB is compacting
            files = contents_of(NODE)
            return files if files == contents_of(NODE) else None

    with running() as node:
        site.pay()
        store = node.store
        entry_count = store.last_index + 1 - store.first_unsealed_index
        SegmentBuilder(store, segment_entries=entry_count).write_next_batch(store.last_index)
        last = max(site.pay() for _ in range(3))
        publish(node)
        files = until(unchanging_files, "the node's files rest")
    shutil.rmtree(NODE / "db/rocks")
    shutil.rmtree(NODE / "db/checkpoints")
    for path, content in files.items():
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)
    return last


@pytest.mark.parametrize(
    "some", [NODE_SAMPLE, further_cases(NODE_FILES, 8, NODE_SAMPLE)], ids=["sample", "full"]
)
def test_node_is_damaged(site, some, tmp_path):
    """It starts with all payments, or refuses with advice that brings them back."""
    last, folders = crash_after_payments(site), {}
    for number, case in enumerate(some):
        with chdir(folder := shutil.copytree(Path.cwd(), tmp_path / str(number))):
            if sum(damage(site, max(NODE.glob(kind)), how) for kind, how in case):
                folders[case] = folder
    command = [sys.executable, "-m", "tests.node.salvage.start_nodes"]
    subprocess.run([*command, *(x / NODE for x in folders.values())], cwd=ROOT, check=True)
    outcomes = {case: (x / NODE / "outcome").read_text() for case, x in folders.items()}
    refused = {case: x for case, x in outcomes.items() if f"started at record {last}\n" not in x}
    for case, text in refused.items():
        documented = [documented_loss(kind, 1, "Files of a node") for kind, _ in case]
        assert "key backup" in text, f"{case}: {text}"
        assert any("refuses" in each for each in documented), f"{case}: {text}"
    assert all(case in refused for case in some if "db/rocks/*.log" in dict(case))
    # The advice needs nothing from the damaged directory, so following it once covers all cases.
    with chdir(folders[next(iter(refused))]):
        NODE.rename("aside")
        run(RESTORE)
        with running():
            assert site.pay() == last + 1
