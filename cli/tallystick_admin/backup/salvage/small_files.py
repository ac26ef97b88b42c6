"""Recovers a backup's genesis, members file, restore decisions and note from their copies."""

import io
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import reduce

from tallystick_admin.backup.archive.files import (
    BackupError,
    Manifest,
    parse_decisions,
    require_known_format,
)
from tallystick_admin.backup.archive.used_decisions import RESTORED_NODES_FILE
from tallystick_admin.backup.salvage.surviving_files import SurvivingFiles
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_ledger.governance.restore import (
    Restoration,
    check_all,
    check_all_signatures,
    check_signatures,
    encode_all,
    hash_of,
    parse_all,
)
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.epochs.evidence import Evidence, FileKind, files_of_kind, read_evidence
from tallystick_node.epochs.notes import SIGNED_FILE, SignedEpoch, parse_members
from tallystick_node.epochs.signed_chain import later_members, newest_members, stored_notes
from tallystick_node.object_store.storage import CONTENTS_FILE
from tallystick_node.peers.identity import GENESIS_FILE, RESTORED_FILE


def recover_genesis(files: SurvivingFiles, given: Genesis | None) -> Genesis:
    """Returns the genesis of the ledger that the backup's signed files name.

    Raises:
        BackupError: No copy of the genesis survives, or the backup is not of the ledger `given`.
    """
    original = files.original
    members = [each.content for each in read_evidence(original, files.listed, FileKind.MEMBERS)]
    members += [original.read(x) or b"" for x in files.listed if x.startswith("members-")]
    candidates = []
    for content in members:
        with suppress(LedgerError):
            candidates.append(MembersFile.parse(decode_text(content)).genesis)
    with suppress(LedgerError):
        candidates.append(Genesis.decode(original.read(GENESIS_FILE) or b""))
    candidates += [given] if given else []
    if not candidates:
        require_known_format(original.read(CONTENTS_FILE))
        raise BackupError(
            f"{GENESIS_FILE} is missing or corrupt. Pass the one in a key backup with --genesis"
        )
    # A genesis with a wrong bit may be the valid genesis of a ledger that nobody has signed for.
    signed = b"".join(original.read(each) or b"" for each in (CONTENTS_FILE, SIGNED_FILE))
    genesis = max(candidates, key=lambda each: each.ledger_id.hex().encode() in signed)
    if given not in (None, genesis):
        raise BackupError("this is a backup of another ledger")
    _replace(files, GENESIS_FILE, genesis.encode())
    return genesis


def recover_members(files: SurvivingFiles, given: MembersFile) -> MembersFile:
    """Returns the newest members file. `given` is a verified file from elsewhere."""
    genesis, name = given.genesis, file_name(given.genesis.ledger_id)
    others = [newest_members(copy, (), genesis) for copy in files.copies]
    own = newest_members(files, files.names(), genesis)
    newest = reduce(later_members, [*others, given], own)
    try:
        stored = parse_members(files.read(name), genesis)
    except ProofError:
        stored = None
    if stored is None or (own.steps and not stored.steps):
        _replace(files, name, newest.encode().encode())
    elif stored != newest:
        files.write(name, newest.encode().encode())
    return newest


def recover_decisions(
    files: SurvivingFiles,
    history: History,
    manifest: Manifest | None,
    given: Sequence[Note] | None,
    signed_after: Collection[bytes],
) -> tuple[Note, ...]:
    """Makes `RESTORED` start with the completed restores, and returns those.

    `given` are the restores that a node reports, or None if no node was asked. `signed_after`
    has the hashes of the decisions under which a majority has signed an epoch.

    Raises:
        BackupError: A decision is lost, or the node does not know a completed restore.
    """
    genesis, completed = history.genesis, tuple(given or ())
    try:
        check_all(completed, genesis, history)
    except ProofError as error:
        raise BackupError(f"cannot use the node's {RESTORED_FILE}: {error}") from error
    for evidence in read_evidence(files, files.names(), FileKind.RESTORED):
        with suppress(ValueError):
            notes = parse_all(evidence.content.decode())
            check_all(notes, genesis, history)
            completed = max(completed, notes, key=len)
    if given is not None and len(given) < len(completed):
        raise BackupError(
            "the node is from before the ledger's last restore, which may have discarded its "
            "log. Use a node of the restored ledger"
        )
    advice = "Copy the file from a node's directory, or from the operator who signed it"
    try:
        stored = parse_decisions(files.read(RESTORED_FILE), genesis)
        check_all_signatures(stored[: len(completed)], genesis)
        stored = _without_invalid_plan(files, stored, genesis, manifest)
    except (BackupError, ProofError) as error:
        if given is None and not _has_evidence(files):
            raise BackupError(
                f"cannot use {RESTORED_FILE}: {error}. {advice}, or move it aside if the ledger "
                "was never restored"
            ) from error
        stored = None
    if stored is None or [x.text for x in stored[: len(completed)]] != [x.text for x in completed]:
        stored = completed
        _replace(files, RESTORED_FILE, encode_all(completed).encode())
    count = (manifest.restore_count or 0) if manifest else 0
    if count > len(stored):
        raise BackupError(
            f"{RESTORED_FILE} lacks restore {count} of {CONTENTS_FILE}. {advice}. If there was no "
            f"such restore, move the corrupt {CONTENTS_FILE} aside"
        )
    hashes = [b"", *map(hash_of, stored)]
    if any(each not in hashes for each in signed_after):
        raise BackupError(f"{RESTORED_FILE} lacks a restore that a signed epoch names. {advice}")
    return stored[: max(count, len(completed), *map(hashes.index, signed_after))]


def _without_invalid_plan(
    files: SurvivingFiles, stored: tuple[Note, ...], genesis: Genesis, manifest: Manifest | None
) -> tuple[Note, ...]:
    """Removes a last decision that fails verification, if it is an unused one for the log's end.

    Raises:
        ProofError: It fails verification, but may be a damaged copy of a decision that matters.
    """
    try:
        for pending in stored[-1:]:
            check_signatures(pending, genesis)
    except ProofError as error:
        is_for_end = manifest and Restoration.parse(stored[-1].text).size == manifest.tree.size
        if not is_for_end or RESTORED_NODES_FILE in files.listed:
            raise
        files.damage[RESTORED_FILE] = f"the last decision in {RESTORED_FILE} is unusable: {error}"
        files.write(RESTORED_FILE, encode_all(stored[:-1]).encode())
        return stored[:-1]
    return stored


def recover_note(
    files: SurvivingFiles, history: History, decisions: Sequence[Note], kept_size: int
) -> SignedEpoch | None:
    """Puts the newest valid note into `signed.json`, and returns it."""

    def is_valid(signed: SignedEpoch) -> bool:
        with suppress(ProofError):
            return bool(signed.verify(history, decisions, kept_size))
        return False

    sources = [stored_notes(files, files.names()), *(stored_notes(x, ()) for x in files.copies)]
    valid = filter(None, (next(filter(is_valid, notes), None) for notes in sources))
    # Among notes for the same epoch, prefer one that still has its report on short logs.
    newest = max(valid, key=lambda x: (x.number, x.allows_short_logs is not None), default=None)
    stored = next(filter(is_valid, stored_notes(files, ())), None)
    if newest is not None and stored is None:
        _replace(files, SIGNED_FILE, newest.encode())
    elif newest is not None and newest != stored:  # the writer stores the copy first
        files.write(SIGNED_FILE, newest.encode())
    return newest


def recover_evidence(
    files: SurvivingFiles,
    manifest: Manifest,
    members: MembersFile,
    completed: Sequence[Note],
    note: SignedEpoch | None,
) -> None:
    """Stores the immutable copies that an archive lacks. Earlier releases wrote none."""
    had_copies = _has_evidence(files) or manifest.restore_count is not None

    def store(evidence: Evidence, *, is_expected: bool = True) -> None:
        if not evidence.is_in(files.original):
            files.put_file(evidence.path, io.BytesIO(evidence.content))
            if is_expected and had_copies:
                files.damage[evidence.path] = f"{evidence.path} is missing or corrupt"

    if completed:
        store(Evidence.of_restores(completed))
    if note is not None:
        store(Evidence.of_note(note))
        if note.allows_short_logs:  # 0.10.0 wrote no such file
            store(Evidence.of_agreement(note), is_expected=False)
    if not _has_copy_of(files, members):
        copy = Evidence.of_members(members, len(completed))
        # The archive cannot be blamed for lacking a newer members file from elsewhere.
        stored = files.original.read(file_name(members.genesis.ledger_id))
        store(copy, is_expected=stored == copy.content or not members.steps)


def _has_copy_of(files: SurvivingFiles, members: MembersFile) -> bool:
    """Returns whether the archive's newest immutable members file has all these changes."""
    for evidence in read_evidence(files.original, files.listed, FileKind.MEMBERS):
        with suppress(ProofError):
            return len(parse_members(evidence.content, members.genesis).steps) >= len(members.steps)
    return False


def _has_evidence(files: SurvivingFiles) -> bool:
    """Returns whether the archive's writer stores immutable copies."""
    return any(files_of_kind(files.listed, kind) for kind in (FileKind.MEMBERS, FileKind.NOTE))


def _replace(files: SurvivingFiles, name: str, content: bytes) -> None:
    """Reports a small file as damaged and replaces it, unless it has this content."""
    if (stored := files.read(name)) != content:
        files.damage[name] = f"{name} is {'missing' if stored is None else 'corrupt or outdated'}"
        files.write(name, content)
