"""Runs the fuzzers: `python -m tests.fuzz.run --seconds 15`, or `make fuzz`.

A target is a function that takes bytes and raises (in Rust, panics) on a bug. The targets in
`core/fuzz` use stable rustc's coverage instrumentation and link to libFuzzer. The targets in
`tests/fuzz/targets` run under atheris, libFuzzer for Python. Both accept the same arguments, so one
loop runs them:

1. Build the targets and check that each can run. One that cannot is a failure, never a skip.
2. Run each engine's *planted* target, which crashes on one rare input. Missing it is a failure.
3. Run each target on the seeds (`seeds.py`), `tests/fuzz/corpus` and `.build/fuzz/corpus`.
4. Append one line per run to `.build/fuzz/runs.jsonl` (`record.py`).
5. Check the kernel's inputs against the specification (`compare.py`).

A crashing input is saved in `.build/fuzz/found`, and the exit status is 1. `--keep` rebuilds the
committed corpus as the smallest set of inputs with the same coverage, and adds the runs to the
record.
"""

import argparse
import importlib.util
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Final

from tests.fuzz import compare, record, seeds
from tests.fuzz.record import Run
from tests.fuzz.targets import PYTHON_TARGETS

ROOT: Final = Path(__file__).parents[2]
CRATE: Final = ROOT / "core" / "fuzz"
TARGET_DIRECTORY: Final = ROOT / "core" / "target" / "fuzz"
KEPT: Final = ROOT / "tests" / "fuzz" / "corpus"
WORK: Final = ROOT / ".build" / "fuzz"
RUNS: Final = WORK / "runs.jsonl"

# The instrumentation that libFuzzer needs: edge counters, PC tables and comparison operands.
INSTRUMENTATION: Final = (
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
)
# Sets `fuzzing`, as cargo-fuzz does.
FLAGS: Final = ("--cfg=fuzzing",)
# Targets that also trace comparison operands, to get past a format's fixed bytes. The others start
# from nearly valid inputs and run twice as fast without tracing.
FORMATS: Final = frozenset({"frame", "genesis", "formats", "settings", "wire", "planted"})
PLANTED: Final = "planted"
PLANTED_SECONDS: Final = 60
# Time and memory limits per input, both far above normal use.
INPUT_TIMEOUT_S: Final = 20
MEMORY_MIB: Final = 2_048
MAX_INPUT_BYTES: Final = 8_192
# A fuzzer that overruns by this long is killed.
GRACE_S: Final = 120
# Maximum inputs checked against the specification, at about 30 per second.
MAX_JUDGED: Final = 2_000
# Size limit for one target's committed corpus, which stays in the repository's history.
KEPT_BYTES: Final = 40_000

_PROGRESS: Final = re.compile(r"^#(\d+)\s.*cov: (\d+) ft:", re.MULTILINE)
_EXECUTED: Final = re.compile(r"stat::number_of_executed_units:\s+(\d+)")


class FuzzError(Exception):
    """The fuzzers cannot be run."""


def rust_targets() -> list[str]:
    """Returns the names of the native targets, taken from their files."""
    names = (path.stem for path in (CRATE / "fuzz_targets").glob("*.rs"))
    return sorted(name for name in names if name != PLANTED)


def build() -> Path:
    """Builds the native targets and returns their directory.

    Raises:
        FuzzError: The build failed.
    """
    version = subprocess.run(["rustc", "-vV"], capture_output=True, text=True, check=True).stdout
    host = next(line.split()[1] for line in version.splitlines() if line.startswith("host:"))
    command = ["cargo", "build", "--quiet", "--release", "--locked", "--target", host]
    command += ["--manifest-path", str(CRATE / "Cargo.toml")]
    command += ["--target-dir", str(TARGET_DIRECTORY)]
    environment = os.environ | {
        "RUSTFLAGS": " ".join(FLAGS),
        "RUSTC_WRAPPER": str(CRATE / "rustc"),
        "TALLYSTICK_INSTRUMENTATION": " ".join(INSTRUMENTATION),
    }
    if subprocess.run(command, env=environment, check=False).returncode:
        raise FuzzError("the native targets cannot be built")
    return TARGET_DIRECTORY / host / "release"


def _built(engines: Iterable[str]) -> Path:
    """Returns the native targets' directory, building them only if one will run."""
    return build() if "rust" in engines else TARGET_DIRECTORY


def engine_of(target: str) -> str:
    """Returns the target's engine, `rust` or `python`.

    Raises:
        FuzzError: The target does not exist.
    """
    if target in rust_targets():
        return "rust"
    if target in PYTHON_TARGETS:
        return "python"
    raise FuzzError(f"no target is called {target}")


def command_of(target: str, engine: str, binaries: Path) -> list[str]:
    """Returns the command that starts a target, without libFuzzer's arguments."""
    if engine == "rust":
        return [str(binaries / target)]
    return [sys.executable, "-m", "tests.fuzz.under_atheris", target]


def fuzz(target: str, engine: str, binaries: Path, seconds: int, bounds: Sequence[str] = ()) -> Run:
    """Runs one target for a limited time.

    Args:
        target: The target's name.
        engine: `rust` or `python`.
        binaries: The directory of the native targets.
        seconds: The time limit.
        bounds: Extra libFuzzer arguments, such as a random seed or a number of inputs.

    Raises:
        FuzzError: The target failed to start.
    """
    corpus, found = WORK / "corpus" / target, WORK / "found"
    corpus.mkdir(parents=True, exist_ok=True)
    found.mkdir(parents=True, exist_ok=True)
    places = [WORK / "seeds" / target, KEPT / target]
    command = command_of(target, engine, binaries)
    command += [
        f"-max_total_time={seconds}",
        f"-max_len={MAX_INPUT_BYTES}",
        f"-timeout={INPUT_TIMEOUT_S}",
        f"-rss_limit_mb={MEMORY_MIB}",
        f"-artifact_prefix={found}/{target}-",
        "-print_final_stats=1",
        f"-use_value_profile={int(target in FORMATS)}",
        *bounds,
        str(corpus),
        *(str(place) for place in places if place.is_dir()),
    ]
    before = set(found.glob(f"{target}-*"))
    log = WORK / f"{target}.log"
    status, cpu_seconds = _run(command, log, seconds + GRACE_S)
    text = log.read_text(encoding="utf-8", errors="replace")
    executed = _EXECUTED.search(text)
    edges, newest = progress_of(text)
    new = set(found.glob(f"{target}-*")) - before
    if executed is None or (not edges and not new):
        raise FuzzError(f"{target} did not run (status {status}); see {log}:\n{text[-2000:]}")
    executions = int(executed[1])
    if new and target != PLANTED:
        print(text[-4000:])
        print(*(f"found: {path}" for path in sorted(new)), sep="\n")
    return Run(
        target,
        engine,
        cpu_seconds=cpu_seconds,
        executions=executions,
        edges=edges,
        found=int(status != 0),
        quiet_seconds=round(cpu_seconds * (1 - newest / max(executions, 1))),
    )


def progress_of(log: str) -> tuple[int, int]:
    """Returns the edges that a run reached, and the index of the last input that added one."""
    steps = [(int(edges), -int(number)) for number, edges in _PROGRESS.findall(log)]
    edges, number = max(steps, default=(0, 0))
    return edges, -number


def _run(command: Sequence[str], log: Path, limit_s: int) -> tuple[int, int]:
    """Runs a fuzzer to completion and returns its exit status and CPU seconds.

    Raises:
        FuzzError: The fuzzer did not exit within `limit_s`.
    """
    with log.open("w", encoding="utf-8") as output:
        process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT, cwd=ROOT)
        alarm = threading.Timer(limit_s, process.kill)
        alarm.start()
        _, status, usage = os.wait4(process.pid, 0)
        alarm.cancel()
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode == -signal.SIGKILL:
        raise FuzzError(f"{command[0]} was killed after {limit_s} s at most; see {log}")
    return process.returncode, round(usage.ru_utime + usage.ru_stime)


def check_machinery(engines: Iterable[str], binaries: Path) -> None:
    """Checks that each engine finds a planted fault.

    Raises:
        FuzzError: The fault was not found.
    """
    for engine in sorted(set(engines)):
        shutil.rmtree(WORK / "corpus" / PLANTED, ignore_errors=True)
        run = fuzz(PLANTED, engine, binaries, PLANTED_SECONDS)
        for path in (WORK / "found").glob(f"{PLANTED}-*"):
            path.unlink()
        if not run.found:
            raise FuzzError(f"the planted fault was not found ({engine}): this finds nothing")
        print(f"planted ({engine}): found after {run.executions:,} inputs")


def prepare(targets: Sequence[str]) -> Path:
    """Builds the targets, writes their seeds, and checks that planted faults are found.

    Returns:
        The directory of the native targets.

    Raises:
        FuzzError: A target cannot be run, or a planted fault was not found.
    """
    engines = {engine_of(target) for target in targets}
    if "python" in engines and importlib.util.find_spec("atheris") is None:
        raise FuzzError("the targets in Python need atheris; --native leaves them out")
    binaries = _built(engines)
    seeds.write(WORK / "seeds")
    check_machinery(engines, binaries)
    return binaries


def campaign(
    targets: Sequence[str], binaries: Path, seconds: int, bounds: Sequence[str] = (), jobs: int = 1
) -> list[Run]:
    """Runs each target for `seconds`, or within `bounds` (see `fuzz`), `jobs` of them at a time.

    Raises:
        FuzzError: A target cannot be run.
    """
    runs = []
    with ThreadPoolExecutor(jobs) as pool:
        started = [
            pool.submit(fuzz, target, engine_of(target), binaries, seconds, bounds)
            for target in targets
        ]
        for ended in as_completed(started):
            run = ended.result()
            runs.append(run)
            record.append(RUNS, run)
            print(
                f"{run.target} ({run.engine}): {run.cpu_seconds} s, {run.executions:,} inputs,"
                f" {run.edges} edges{', BROKEN' if run.found else ''}",
                flush=True,
            )
    return runs


def judge(binaries: Path) -> bool:
    """Whether the specification agrees with the kernel on its committed and new inputs."""
    places = [place / compare.TARGET for place in (KEPT, WORK / "corpus")]
    command = command_of(compare.TARGET, "rust", binaries)
    found = compare.blocks_of(command, [place for place in places if place.is_dir()])
    texts = compare.disagreements(compare.some(found, MAX_JUDGED))
    print(*texts, sep="\n")
    print(f"{compare.TARGET}: the specification disagrees about {len(texts)} inputs")
    return not texts


def keep(targets: Sequence[str]) -> None:
    """Rebuilds the targets' committed corpus from inputs that add coverage beyond the seeds.

    Inputs named `found-…` are kept.

    Raises:
        FuzzError: A target cannot be run.
    """
    binaries = _built(map(engine_of, targets))
    seeds.write(WORK / "seeds")
    for target in targets:
        merged, kept = WORK / "merged" / target, KEPT / target
        shutil.rmtree(merged, ignore_errors=True)
        shutil.copytree(WORK / "seeds" / target, merged)
        kept.mkdir(parents=True, exist_ok=True)
        command = command_of(target, engine_of(target), binaries)
        places = (WORK / "corpus" / target, kept)
        command += ["-set_cover_merge=1", f"-max_len={MAX_INPUT_BYTES}", str(merged)]
        command += [str(place) for place in places if place.is_dir()]
        if subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode:
            raise FuzzError(f"the corpus of {target} cannot be merged")
        found = [path for path in merged.iterdir() if not path.name.startswith("seed-")]
        if not found:
            raise FuzzError(f"the corpus of {target} merges to nothing")
        for path in kept.iterdir():
            if not path.name.startswith("found-"):
                path.unlink()
        size = 0
        for path in sorted(found, key=lambda path: path.stat().st_size):
            size += path.stat().st_size
            if size > KEPT_BYTES:
                break
            shutil.copyfile(path, kept / path.name[:16])
        print(f"{target}: {len([*kept.iterdir()])} inputs kept")


def main() -> int:
    """Parses the command line, runs the fuzzers and returns the exit status."""
    parser = argparse.ArgumentParser(description="Runs the fuzzers.")
    parser.add_argument("--native", action="store_true", help="leave out the targets in Python")
    parser.add_argument("--seconds", type=int, default=15, help="of each target")
    parser.add_argument("--target", action="append", help="only this one; may be repeated")
    parser.add_argument("--inputs", type=int, help="of each target; ends before its time then")
    parser.add_argument("--seed", type=int, help="of the random choices; the same inputs then")
    parser.add_argument("--jobs", type=int, default=1, help="targets that run side by side")
    parser.add_argument("--keep", action="store_true", help="keep what was found and done instead")
    parser.add_argument("--report", action="store_true", help="say what all runs add up to")
    arguments = parser.parse_args()
    if arguments.report:
        print(record.table([*record.read(), *record.read(RUNS)]))
        return 0
    python_targets = () if arguments.native else PYTHON_TARGETS
    targets: list[str] = arguments.target or [*rust_targets(), *python_targets]
    given = {"runs": arguments.inputs, "seed": arguments.seed}
    bounds = [f"-{name}={value}" for name, value in given.items() if value is not None]
    WORK.mkdir(parents=True, exist_ok=True)
    try:
        if arguments.keep:
            keep(targets)
            record.absorb(RUNS)
            return 0
        binaries = prepare(targets)
        runs = campaign(targets, binaries, arguments.seconds, bounds, arguments.jobs)
        is_agreed = compare.TARGET not in targets or judge(binaries)
    except FuzzError as error:
        print(f"fuzzing failed: {error}", file=sys.stderr)
        return 1
    return 0 if is_agreed and not any(run.found for run in runs) else 1


if __name__ == "__main__":
    sys.exit(main())
