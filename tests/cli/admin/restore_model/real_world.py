"""A group with real nodes. Each provider has its own directory and HOME."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import chdir

from structlog.testing import capture_logs
from tests.cli.admin.founders import host
from tests.cluster.nodes import until
from typer.testing import CliRunner

from tallystick.errors import TallystickError
from tallystick.keys.keyfile import read_key_file
from tallystick_admin.backup.archive.files import Backup
from tallystick_cli import app
from tallystick_node.consensus.stale_replica import may_vote_again
from tallystick_node.peers.identity import NodeIdentity


class RealWorld:
    """The quorum is 2. Provider 1 has the CA, and each backup needs an AUDIT key of its keeper."""

    def __init__(self, directory):
        self.directory, self.processes, self._count = directory, {}, 0

    def home(self, party):
        (path := self.directory / str(party)).mkdir(exist_ok=True)
        return path

    def profile(self, party):
        return self.home(party) / ("ledger" if party == 1 else f"node-{party}-profile")

    def _invoke(self, party, command):
        words = shlex.split(command.removeprefix("tallystick "))
        profile = self.profile(party)
        variables = {"HOME": str(self.home(party))}
        variables["TALLYSTICK_PROFILE"] = str(profile) if profile.exists() else ""
        with chdir(self.home(party)), capture_logs():
            return CliRunner().invoke(app, words + ["--yes"] * ("--decide" in words), env=variables)

    def run(self, party, command):
        done = self._invoke(party, command)
        if isinstance(error := done.exception, TallystickError):
            return False, f"{done.output}{error.details} {error.advice}"
        assert isinstance(error, SystemExit | None), repr(error)
        return not done.exit_code, done.output

    def must(self, party, command):
        is_ok, said = self.run(party, command)
        assert is_ok, said
        return said

    def data(self, party, command):
        done = self._invoke(party, f"{command} --json")
        assert not done.exit_code, (done.output, done.exception)
        return json.loads(done.stdout)

    def found(self):
        options = "".join(f" --host {host()}" for _ in range(3))
        for party in (2, 3):
            self._request(party)
            options += f" --request ../{party}/node-{party}/request.json"
        said = self.must(1, f"prepare ledger --quorum 2 {options}")
        shutil.copy(self.profile(1) / "keys/operator.key", self.home(1))
        for party in (1, 2, 3):
            fingerprint = re.search(rf"node-{party}\.zip.*?([0-9a-f]{{16,}})", said)[1]
            self._install(party, f"../1/ledger/node-{party}.zip", fingerprint)
        self.wait_until_up(1)
        nodes = [self.home(each) / f"node-{each}" for each in (1, 2, 3)]
        until(lambda: all(map(may_vote_again, nodes)), "all founders vote")

    def _request(self, party, options=""):
        self.must(party, "key new operator.key")
        line = f"node request node-{party} --raft-id {party} --operator operator.key {options}"
        return self.data(party, line)

    def _install(self, party, file, fingerprint):
        self.must(party, f"node install {file} node-{party} --fingerprint {fingerprint}")
        self.start(party)

    def start(self, party):
        settings = self.home(party) / f"node-{party}/node.toml"
        text = re.sub("listen_(links|metrics) = .*", "", settings.read_text())
        settings.write_text(re.sub(r"0\.0\.0\.0|\[::\]", "127.0.0.1", text))
        with (self.home(party) / "node.log").open("w") as log:
            command = [sys.executable, "-m", "tallystick_node", settings.parent]
            variables = os.environ | {"HOME": str(self.home(party))}
            self.processes[party] = subprocess.Popen(command, stdout=log, stderr=log, env=variables)

    def stop(self, *parties):
        for process in map(self.processes.pop, parties):
            process.kill()
            process.wait()

    def close(self):
        self.stop(*self.processes)

    def wait_until_up(self, party):
        until(lambda: self.run(party, "proposal list")[0], "the ledger", 120, poll_s=0.5)

    def wait_for_role(self, party, number, role):
        def has_role():
            nodes = self.data(party, "provider list")["nodes"]
            return {each["raft_id"]: each["role"] for each in nodes}.get(number) == role

        until(has_role, f"node {number} as {role}", 120, poll_s=0.5)

    def join(self, number, approvers, *, starts):
        made = self._request(number, f"--genesis ../1/ledger/genesis.bin --host {host()}")
        file = f"../{number}/{made['file']}"
        admit = f"node admit {file} {made['fingerprint']} --authority ../1/ledger/authority"
        approved = [self.data(each, admit) for each in approvers][-1]
        if starts:
            self._install(number, file, approved["fingerprint"])
        self.wait_for_role(approvers[0], number, "voter" if starts else "learner")

    def remove(self, number, approvers):
        for each in approvers:
            self.must(each, f"provider remove {number}")
        self.wait_for_role(approvers[0], number, None)
        if number in self.processes:
            self.stop(number)

    def add_record(self, party):
        self._count += 1
        self.must(party, f"principal new customer-{self._count}")

    def pay_and_back_up(self, party):
        if not (self.home(party) / "backup").exists():
            self.must(party, "key add auditor --scope audit")
            other = min(self.processes.keys() - {party})
            (order,) = self.data(other, "proposal list")["orders"]
            self.must(other, f"proposal sign {order['number']}-{order['fingerprint']}")
        self.add_record(party)
        self.must(party, "backup backup -k auditor")
        return Backup(self.home(party) / "backup").contents.next_sequence - 1

    def share_members_file(self, party):
        files = sorted(self.directory.glob("*/*/members-*.json"), key=lambda x: x.stat().st_size)
        for newest in files[-1:]:
            (self.profile(party) / newest.name).write_bytes(newest.read_bytes())

    def public_key(self, party):
        return read_key_file(self.home(party) / "operator.key").key.public_key.hex()

    def has_key_backup(self, party):
        return (self.home(party) / "keep").exists()

    def lose_key_backups(self, parties):
        for party in filter(self.has_key_backup, parties):
            shutil.rmtree(self.home(party) / "keep")

    def lose_disks(self):
        self.close()
        for each in self.directory.glob("*/node-?"):
            shutil.rmtree(each)

    def let_plans_expire(self):
        """Real nodes have the real time, so their plans stay open."""

    def send_plan(self, sender, receiver):
        source, target = (self.home(each) / "backup/RESTORED" for each in (sender, receiver))
        target.unlink(missing_ok=True)
        if source.exists():
            shutil.copy(source, target)

    def send_backup(self, sender, receiver):
        shutil.rmtree(self.home(receiver) / "backup", ignore_errors=True)
        shutil.copytree(self.home(sender) / "backup", self.home(receiver) / "backup")

    def epoch_of(self, party):
        return NodeIdentity.load(self.home(party) / f"node-{party}", party).restore_epoch
