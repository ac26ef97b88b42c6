"""Archives a released ledger in the working directory, under the ageing test's clock."""

import sys
from pathlib import Path

from tests.ageing.archive import Archive
from tests.campaign.operator_actions import run
from tests.campaign.run import settle

from tallystick import Client


def main(home: Path) -> None:
    def read_log():
        with Client.from_profile(home, key=home / "keys/archiver.key") as client:
            return [*client.history.of_ledger(1)]

    archive, profile = Archive(home, Path("backup"), "archiver"), ("--profile", home)
    run("cluster", "up", "--dir", home)
    try:
        run("key", "add", "archiver", "--scope", "audit", *profile)
        run("backup", "backup", "-k", "archiver", *profile)  # continues the release's, if any
        before = read_log()
        archive.turn_on()
        archive.pass_days()
        archive.catch_up()
        assert archive.first_local_sequence() > before[-1].sequence
        assert read_log()[: len(before)] == before
        assert run("audit", "backup")["state_digest"] == settle(archive.layout).hex()
        assert run("restore", "backup")["trusted_epoch"]
    finally:
        run("cluster", "down", "--dir", home)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
