"""A seeded history of a group of providers, and a restore that follows only the printed advice.

A provider has the number of its node. `world` is a `PaperWorld` or a `RealWorld`.
"""

import re
from collections import Counter
from random import Random

DECIDE = "tallystick restore backup --decide -k operator.key"
PROMISE = re.compile(
    r"(\d+) of \d+ operators?, with the key backups of (\d+) of the nodes ([\d, ]+)"
)


def numbers(text):
    return [*map(int, re.findall(r"\d+", text))]


def printed_command(text, pattern):
    """Returns the last printed command that ends with the pattern."""
    found = re.findall(rf"`(tallystick restore [^`]*{pattern})`", text)
    assert found, text
    return found[-1]


def naming(absent):
    return "".join(f" --absent {each}" for each in sorted(absent))


class Story:
    """`seen` counts the situations, and `reached` is the furthest end signed into each RESTORED."""

    def __init__(self, world, seed):
        self.world, self.random, self.seen = world, Random(seed), Counter()
        self.ends, self.reached = {}, Counter()
        self.providers, self.voters, self.everybody = [1, 2, 3], [1, 2, 3], [1, 2, 3]

    def live(self, event_count):
        self.back_up()
        for _ in range(event_count):
            self.random.choice((self.join, self.abandon_join, self.remove, self.back_up))()
        self.back_up()
        self.world.lose_disks()

    def back_up(self):
        keeper = self.random.choice(self.voters)
        self.ends[keeper] = self.world.pay_and_back_up(keeper)

    def join(self, *, starts=True):
        if len(self.providers) < 6:
            self.everybody.append(new := len(self.everybody) + 1)
            self.world.join(new, self.voters[:2], starts=starts)
            self.providers.append(new)
            self.voters += [new] * starts
            self.seen["join" if starts else "abandoned join"] += 1

    def abandon_join(self):
        self.join(starts=False)

    def remove(self):
        leaving = self.random.choice(self.providers)
        if len(staying := [each for each in self.voters if each != leaving]) >= 2:
            self.world.remove(leaving, staying[:2])
            self.providers.remove(leaving)
            self.voters = staying
            self.seen["removal"] += 1

    def choose_survivors(self):
        """Keeps only what one backup's check says suffices. Returns False if that never existed."""
        self.keeper = self.random.choice(sorted(self.ends))
        self.world.share_members_file(self.keeper)
        is_ok, said = self.world.run(self.keeper, "tallystick restore backup")
        assert is_ok, said
        quorum, count, nodes = map(numbers, PROMISE.search(said).groups())
        operators = [each for each in self.everybody if self.world.public_key(each) in said]
        if not all(map(self.world.has_key_backup, nodes)):
            return False
        self.signers = self.random.sample(operators, quorum[0])
        self.owners = self.random.sample(nodes, count[0])
        listed = re.search(r"Of nodes (.*), name each", said)
        self.absent = {*numbers(listed[1] if listed else "")} - {*self.owners}
        self.late = [each for each in operators if each not in self.signers]
        self.first_command = printed_command(said, r"operator\.key") + naming(self.absent)
        self.world.lose_key_backups({*self.everybody} - {*self.owners})
        self.seen["absent"] += bool(self.absent)
        return True

    def muddle(self):
        """Operators sign on their own backups, with any absent nodes, and pass the file on."""
        holder = self.keeper
        for _ in range(self.random.randrange(4)):
            party = self.random.choice(sorted(self.ends))
            self.send_plan(holder, party)
            absent = self.random.sample(self.everybody, self.random.randrange(2))
            self.decide(party, DECIDE + naming(absent) + self.random.choice(("", " --replace")))
            holder = party
        self.send_plan(holder, self.keeper)
        if self.random.random() < 0.2:
            self.world.let_plans_expire()

    def restore(self):
        """Returns the restore epoch, which all nodes must share."""
        holder, said = self._sign()
        waiting = [*self.owners]
        for owner in self.owners * 2:  # a majority may have to attest first
            if owner in waiting:
                self._share(holder, owner)
                is_ok, last = self.world.run(owner, f"tallystick restore backup node-{owner}")
                assert is_ok or "to attest" in last, (said, last)
                self.seen["attesting"] += not is_ok
                holder = owner
                if is_ok:
                    waiting.remove(owner)
                    holder = self._sign_late(owner) if waiting else owner
        assert not waiting
        self.keeper = holder
        (epoch,) = {self.world.epoch_of(each) for each in self.owners}
        return epoch

    def lose_restored_nodes(self):
        self.world.lose_disks()
        is_ok, said = self.world.run(self.keeper, f"tallystick restore backup node-{self.keeper}")
        assert not is_ok, "a decision was used again"
        self.first_command = printed_command(said, "--replace")

    def _sign(self):
        holder, command = self.keeper, self.first_command
        for signer in self.signers:
            if signer != self.signers[0] and self.ends.get(signer, self.end) != self.end:
                self.send_plan(holder, signer)
                is_ok, said = self.decide(signer, command)
                # A longer backup can show that the plan's only signer has left office.
                is_void = self.ends[signer] > self.end and self.world.public_key(holder) not in said
                assert is_void or not is_ok, "a plan for another end was replaced unasked"
                self.seen["other end"] += 1
            self._share(holder, signer)
            is_ok, said = self.decide(signer, command)
            is_other = is_ok and numbers(re.search("(?m)^take part(.*)", said)[1]) != sorted(
                self.owners
            )
            if not is_ok or is_other:
                assert signer == self.signers[0], said
                self.seen["replaced"] += 1
                again = f"{command} --replace" if is_ok else printed_command(said, "--replace")
                is_ok, said = self.decide(signer, again)
            assert is_ok, said
            holder = signer
            if "The next operator" not in said:
                return holder, said
            command = printed_command(said, r"(?:key|\d)")
        raise AssertionError(f"the promised operators do not suffice: {said}")

    def _sign_late(self, holder):
        if not self.late or self.late[0] in self.owners:
            return holder
        party = self.late.pop(0)
        self.send_backup(holder, party)
        is_ok, said = self.decide(party, DECIDE + naming(self.random.choice((self.absent, ()))))
        assert is_ok, said
        assert "already approved" in said
        self.seen["late signer"] += 1
        return party

    @property
    def end(self):
        return self.ends[self.keeper]

    def decide(self, party, command):
        is_ok, said = self.world.run(party, command)
        if is_ok:
            if self.reached[party] > self.ends[party]:
                assert f"records {self.ends[party] + 1} to {self.reached[party]}," in said
                self.seen["loss"] += 1
            self.reached[party] = max(self.reached[party], self.ends[party])
        return is_ok, said

    def _share(self, sender, receiver):
        has_same = self.ends.get(receiver) == self.ends[sender]
        (self.send_plan if has_same else self.send_backup)(sender, receiver)

    def send_plan(self, sender, receiver):
        if sender != receiver:
            self.world.send_plan(sender, receiver)
            self.reached[receiver] = self.reached[sender]

    def send_backup(self, sender, receiver):
        self.world.send_backup(sender, receiver)
        self.ends[receiver], self.reached[receiver] = self.ends[sender], self.reached[sender]
