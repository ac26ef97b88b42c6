"""Seed inputs built from the conformance vectors, so fuzzers start from nearly valid data.

The committed corpus grew from these. They are regenerated for each run, so a new vector becomes a
new seed. Each target (`core/fuzz/src/targets`, `tests/fuzz/targets`) documents the prefix bytes
that it expects.
"""

import json
import struct
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from tallystick_core import Kernel
from tests.differential.engines import KernelEngine
from tests.fuzz.targets import proofs
from tests.ledger.receipt_samples import GENESIS

from tallystick.keys.keyfile import FORMAT
from tallystick_ledger.encoding.envelope import split_envelopes
from tallystick_ledger.proofs.checkpoints import cosigner_key
from tallystick_ledger.state_rows import ROW_TYPES, Table, split_rows

VECTORS: Final = Path(__file__).parents[1] / "vectors"
# Larger seeds are mutated less often and add little coverage.
MAX_SEED_BYTES: Final = 6_000
RECORD_BYTES: Final = 128
BLOCK_HEADER_BYTES: Final = 64
CONT: Final = b"\xff\xff"

# Steps of a program for `kernel`: core/fuzz/src/targets/kernel/retell.rs.
_TELL_ON: Final = bytes(8)
_OTHERWISE_ATOMIC: Final = 2
_TAKEN_BACK: Final = 64 | 128  # only successful records, then a failing one

# Repair everything; nothing; ledger id, signer, times, root and signature.
_REPAIRS: Final = (b"\xff", b"\x00", b"\x37")


def write(directory: Path) -> None:
    """Writes `directory`/<target>/<number> for every target that has seeds."""
    for target, seeds in all_seeds().items():
        place = directory / target
        place.mkdir(parents=True, exist_ok=True)
        for number, seed in enumerate(seeds):
            if len(seed) <= MAX_SEED_BYTES:
                (place / f"seed-{number:04}").write_bytes(seed)


def all_seeds() -> dict[str, list[bytes]]:
    """Returns the seeds of each target."""
    envelopes = [*_cases("envelope")]
    blocks = [*_cases("block"), *_story()]
    genesis = [*_cases("genesis")]
    return {
        "admission": [
            *(
                repair + bytes((signer, 0, 0, 0xFF, 0)) + envelope
                for envelope in envelopes
                for repair, signer in zip(_REPAIRS, (3, 0, 2), strict=True)
            ),
            *(
                bytes((0, 0, 0, 0)) + number.to_bytes(2, "little") + block[BLOCK_HEADER_BYTES:]
                for number, block in enumerate(_story())
            ),
        ],
        "block": [
            repair + bytes((signer, header)) + block
            for block in blocks
            for repair, signer, header in zip(_REPAIRS, (3, 0, 2), (0xFF, 0, 0xF), strict=True)
        ],
        "checkpoint": [
            *(what + _kernel(20).checkpoint() for what in (b"\xff\x00", b"\xff\x03", b"\x01\x02")),
            *(
                b"\xff" + bytes((wait,)) + number.to_bytes(2, "little")
                for number in range(0, len([*_story()]), 5)
                for wait in (0, 4)
            ),
        ],
        "cluster": [_slow_disk_under_three_leaders(), *_schedules()],
        "frame": [*_frames()],
        "genesis": [what + data for data in genesis for what in (b"\x00", b"\x07")],
        "kernel": [*_programs(), *_taken_back()],
        "formats": [
            bytes((number,)) + data
            for number, cases in enumerate((envelopes, blocks, genesis, [*_tokens()]))
            for data in cases
        ],
        "node": [*_scripts()],
        "papers": [*_papers()],
        "proofs": [*_proofs()],
        "settings": [*_files()],
        "signatures": [bytes((kind, which)) * 4 for kind in range(8) for which in range(4)],
        "wire": [
            b"\x00\x0a\x02ab",
            b"\xff\x0a\x01a\x12\x01b\x18\x05\x22\x04\x08\x01\x12\x00",
        ],
    }


def _load(name: str) -> Any:
    return json.loads((VECTORS / f"{name}.json").read_text(encoding="utf-8"))


def _cases(name: str) -> Iterator[bytes]:
    for case in _load(name)["cases"]:
        yield bytes.fromhex(case["data"])


def _story() -> Iterator[bytes]:
    for block in _load("execution")["blocks"]:
        yield bytes.fromhex(block["data"])


def story_records() -> Iterator[bytes]:
    """Yields the records of each envelope in `execution.json`."""
    for block in _story():
        for envelope in split_envelopes(block[BLOCK_HEADER_BYTES:]):
            yield bytes(envelope.records)


def _kernel(block_count: int) -> Kernel:
    """Returns a kernel after the first `block_count` blocks of `execution.json`."""
    engine = KernelEngine(bytes.fromhex(_load("execution")["genesis"]))
    for block in [*_story()][:block_count]:
        engine.apply(block)
    return engine.kernel


def frame(
    kind: int,
    *,
    reject: bool = False,
    words: tuple[int, ...] = (2, 1, 3, 2, 5, 4, 0, 0),
    context: bytes = b"",
    entries: tuple[tuple[int, bytes], ...] = (),
) -> bytes:
    """Builds a peer frame (core/src/raft/frame.rs).

    Args:
        kind: The message type number.
        reject: The reject flag.
        words: From, to, term, log term, index, commit, commit term, reject hint.
        context: The context of reads and votes.
        entries: (term, payload) pairs.
    """
    head = struct.pack("<4sBBHI4x8Q", b"TSR1", kind, reject, len(context), len(entries), *words)
    table = b"".join(struct.pack("<QIB3x", term, len(data), 0) for term, data in entries)
    return b"".join((head, context, table, *(data for _, data in entries)))


def _frames() -> Iterator[bytes]:
    # The raft eraftpb.MessageType values that are sent between peers.
    for kind in (3, 4, 5, 6, 8, 9, 14, 15, 16, 17, 18):
        yield frame(kind)
        yield frame(kind, reject=True, context=b"x" * 24)
    yield frame(3, entries=((2, b"a"), (3, b"bc")))
    yield frame(5, context=b"CampaignTransfer")


def _programs() -> Iterator[bytes]:
    """Replays vector blocks in place and at the end (core/fuzz/src/targets/kernel.rs)."""
    count = len([*_story()])
    for number in range(0, count, 3):
        yield number.to_bytes(2, "little") + 12 * _TELL_ON
        yield count.to_bytes(2, "little") + _tell_again(number) + 9 * _TELL_ON


def _tell_again(number: int) -> bytes:
    return bytes((0, 1)) + number.to_bytes(2, "little") + bytes(4)


def _taken_back() -> Iterator[bytes]:
    """Yields programs that roll back each vector envelope and then apply it again."""
    number = 0
    for place, block in enumerate(_story()):
        for before, envelope in enumerate(split_envelopes(block[BLOCK_HEADER_BYTES:])):
            how = _TAKEN_BACK if envelope.header.atomic else _TAKEN_BACK | _OTHERWISE_ATOMIC
            steps = before * _TELL_ON + bytes((0, 0, 0, 0, how, 0, 0, 0))
            yield place.to_bytes(2, "little") + steps + _tell_again(number) + 2 * _TELL_ON
            number += 1


def _papers() -> Iterator[bytes]:
    """Seeds for `targets/papers.py`: vouchers and quotes as bytes and hex, records and rows."""
    half = b"\x01" * 32
    for paper in (
        b"TSV1\1\0\0\0" + half * 4 + half[:24],
        b"TSQ1\1\0\0\0" + half * 8 + half[:24],
        b"TSX1\1\0\0\0" + half * 7 + half[:24],
    ):
        yield b"\x00" + paper
        yield b"\x01" + paper.hex().encode()
    for records in story_records():
        starts = [at for at in range(0, len(records), RECORD_BYTES) if records[at : at + 2] != CONT]
        for start, end in pairwise([*starts, len(records)]):
            yield b"\x02" + records[start:end]
    tables = [*ROW_TYPES]
    for number, row in split_rows(_kernel(100).state_rows()):
        yield bytes((3, tables.index(Table(number)))) + row


def _proofs() -> Iterator[bytes]:
    """Seeds of `targets/proofs.py`: one for each reader and sample."""
    for number, (sample, extra) in enumerate(zip(proofs.SAMPLES, proofs.extras(), strict=True)):
        note, signer = sample.checkpoint, cosigner_key(GENESIS, GENESIS.nodes[number])
        texts = (note.encode(), signer.encode(), note.text, sample.encode())
        for reader, text in enumerate(texts):
            yield bytes((reader,)) + text.encode()
        yield bytes((len(texts), number)) + extra


def _scripts() -> Iterator[bytes]:
    elected = b"\x00\x00\x17\x01\x08\x00\x01"
    # An op below 16, then its arguments: see node.rs.
    for kind in range(12):
        message = bytes((10, kind, 0, 0, 0, 0, 0, 0, 0, 2, 200, 0, 0))
        yield elected + message * 3 + b"\x01\x06" + message
        yield b"\x01" + message + b"\x01\x02" + message + b"\x03\x01\x06"


class _Schedule:
    """A program for `core/fuzz/src/targets/cluster.rs`: five voters, 0 to 4, and a learner."""

    MEMBERS: Final = 6

    def __init__(self) -> None:
        self.program = b"\x01"

    def __call__(self, number: int, who: int = 0, more: int = 0) -> "_Schedule":
        self.program += bytes((number, who + self.MEMBERS * more))
        return self

    def tick(self, who: int, times: int) -> "_Schedule":
        return self(0, who, times - 1)

    def deliver(self, count: int) -> "_Schedule":
        """Delivers the oldest frames without completing writes on slow disks."""
        self.program += b"\x01\x00" * count
        return self

    def flush(self, who: int) -> "_Schedule":
        return self(4, who)

    def propose(self, who: int) -> "_Schedule":
        return self(7, who)

    def cut(self, one: int, *others: int) -> "_Schedule":
        """Toggles the connections between `one` and `others`."""
        for other in others:
            self(9, one, other)
        return self

    def campaign(self, who: int) -> "_Schedule":
        return self(10, who)

    def settle(self, rounds: int = 8) -> "_Schedule":
        return self(11, 0, rounds - 1)

    def step_down(self, who: int) -> "_Schedule":
        return self(14, who)

    def slow(self, who: int) -> "_Schedule":
        return self(15, who)


def _schedules() -> Iterator[bytes]:
    elected = _Schedule().campaign(0).settle().propose(0).settle().program
    yield elected
    yield elected + b"\x05\x00" + b"\x00\x8b" * 3 + b"\x0b\x2a\x06\x00\x0c\x01\x0b\x2a"


def _slow_disk_under_three_leaders() -> bytes:
    """Node 4 gets an entry, then a new leader's replacement, before the first is on disk.

    The first leader then returns with the original entry while both writes are pending.
    """
    run = _Schedule().campaign(0).settle().slow(4)
    run.cut(0, 1, 2, 3, 5).propose(0).deliver(20)
    for who in (1, 2, 3):
        run.tick(who, 10)
    run.campaign(1).deliver(12).cut(1, 0, 2, 3, 5).deliver(30)
    run.cut(0, 1, 2, 3, 5).step_down(0).campaign(0).deliver(30).campaign(0).deliver(20)
    run.cut(0, 1, 2, 3, 5).deliver(40)
    return run.flush(4).flush(4).flush(4).program


def _tokens() -> Iterator[bytes]:
    for case in _load("read_token")["cases"]:
        yield bytes.fromhex(case["token"])


# One valid file of each kind, in the order of `targets/settings.py`.
_NODE_FILE: Final = """\
raft_id = 1
listen_client = "127.0.0.1:1"
listen_peer = "127.0.0.1:2"
[nodes.1]
peer = "127.0.0.1:2"
client = "127.0.0.1:1"
[raft]
tick_ms = 50
[work]
verify_threads = 1
[log]
level = "info"
"""
_PROFILE_FILE: Final = 'endpoints = ["127.0.0.1:1"]\ninsecure = true\nledger_id = "%s"\n'
_CLUSTER_FILE: Final = '{"nodes": [{"client": "127.0.0.1:1"}]}'
# The all-zero seed.
_KEY_FILE: Final = """\
format = "%s"
name = "a"
public_key = "3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29"
seed = "%s"
"""


def _files() -> Iterator[bytes]:
    zeros = "00" * 32
    key = _KEY_FILE % (FORMAT, zeros)
    for number, text in enumerate((_NODE_FILE, _PROFILE_FILE % zeros, _CLUSTER_FILE, key)):
        yield bytes((number,)) + text.encode()
    yield b"\x03" + b"00" * 32
    for number, begin in enumerate((b"a = ", b"a = ", b"", b"a = ")):
        yield bytes((number,)) + begin + b"[" * 5_000  # deeper than the interpreter's stack
