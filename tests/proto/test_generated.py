"""The committed protobuf code matches the output of `make proto`, and works."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tallystick_proto.v1 import ledger_pb2

GENERATED = "tallystick_proto/v1"


def _generate(repository_root: Path, out: Path) -> dict[str, bytes]:
    make = shutil.which("make")
    assert make is not None
    out.mkdir()
    subprocess.run([make, "--silent", "proto", f"PROTO_OUT={out}"], cwd=repository_root, check=True)
    return _read(out / GENERATED)


def _read(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.glob("*_pb2*.py*")}


def test_generated_code_is_current(repository_root: Path, tmp_path: Path) -> None:
    committed = _read(repository_root / "proto" / GENERATED)
    sources = {path.stem for path in (repository_root / "proto" / GENERATED).glob("*.proto")}
    public = sources - {"peer"}  # nodes exchange raw bytes, and need no stubs
    assert {f"{name}_pb2_grpc.py" for name in public} <= committed.keys()
    stale = [
        name
        for name, content in _generate(repository_root, tmp_path / "out").items()
        if committed.get(name) != content
    ]
    assert not stale, f"run `make proto`: {stale}"


def test_no_generated_file_lacks_proto_source(repository_root: Path) -> None:
    sources = {path.stem for path in (repository_root / "proto" / GENERATED).glob("*.proto")}
    generated = {name.split("_pb2")[0] for name in _read(repository_root / "proto" / GENERATED)}
    assert generated == sources


@pytest.mark.parametrize("envelopes", [b"", b"\x00" * 64])
def test_submit_request_round_trips(envelopes: bytes) -> None:
    message = ledger_pb2.SubmitRequest(envelopes=envelopes)
    assert ledger_pb2.SubmitRequest.FromString(message.SerializeToString()) == message
