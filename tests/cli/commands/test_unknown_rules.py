"""A program that meets the rules of a later release names the version, and reports no damage."""

import json
from pathlib import Path

import pytest
from tests.cli.commands.command_line import cluster, run

from tallystick_admin.backup.archive.files import CONTENTS_FILE, Backup

__all__ = ["cluster", "run"]


def with_rules_6(genesis: Path) -> None:
    data = genesis.read_bytes()
    genesis.write_bytes(data[:6] + b"\x06\x00" + data[8:])


def assert_names_the_version(ran) -> None:
    said = " ".join((ran.out + ran.err).split())
    assert ran.exit_code
    assert "rules version 6" in said
    assert not any(word in said.lower() for word in ("corrupt", "damaged", "invalid", "--repair"))


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("line", ["status", "genesis show genesis.bin"])
def test_a_genesis(run, line):
    with_rules_6(Path("genesis.bin"))
    assert_names_the_version(run(*line.split()))


@pytest.mark.parametrize("is_upgraded", [True, False])
@pytest.mark.parametrize(
    "line",
    ["backup saved", "backup saved --follow", "audit saved", "restore saved node-1"],
)
def test_a_backup(run, cluster, line, is_upgraded):
    Backup.create(Path("saved"), cluster.genesis)
    manifest = Path("saved", CONTENTS_FILE)
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"rules_version": 6}))
    if not is_upgraded:
        with_rules_6(Path("saved/genesis.bin"))
    assert_names_the_version(run(*line.split()))


def test_a_flipped_bit_in_the_genesis_alone_is_damage(run, cluster):
    Backup.create(Path("saved"), cluster.genesis)
    with_rules_6(Path("saved/genesis.bin"))
    assert "--repair" in run("backup", "saved").err
