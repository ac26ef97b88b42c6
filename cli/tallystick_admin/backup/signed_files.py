"""Reads the receipts and checkpoints with which users check a log."""

from collections.abc import Iterable
from pathlib import Path

from tallystick.errors import ConfigurationError
from tallystick.texts.members_files import GET_ONE
from tallystick.texts.proof_files import parse_sent
from tallystick.texts.text_files import read_bytes
from tallystick_admin.backup.archive.missing_records import SignedTreeHead, read_tree_head
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.errors import ProofError, SavedTextError, UnknownNodesError
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.receipts import FIRST_LINE, SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note


def signed_roots(signed: Iterable[SignedTreeHead]) -> dict[int, bytes]:
    """Maps each signed log size to its Merkle root, and raises if one size has two different
    roots.
    """
    found: dict[int, SignedTreeHead] = {}
    for each in signed:
        other = found.setdefault(each.size, each)
        if other.root != each.root:
            raise CommandFailed(
                f"{other.name} and {each.name} have different root hashes for the same "
                f"{each.size:,} envelopes: the nodes have signed two conflicting logs.",
                advice="Keep both files as evidence.",
            )
    return {size: each.root for size, each in found.items()}


def read_signed(paths: Iterable[Path], history: History) -> list[SignedTreeHead]:
    """Reads and verifies signed receipts and checkpoints from files.

    Raises:
        ConfigurationError: A file is unreadable or not signed by this ledger's nodes.
    """
    found = []
    for path in paths:
        try:
            found.append(
                read_tree_head(str(path), parse_sent(read_bytes(path), parse_signed), history)
            )
        except OSError as error:
            raise ConfigurationError(f"Failed to read {path}: {error.strerror}.") from error
        except UnknownNodesError as error:
            raise ConfigurationError(f"Cannot verify {path}: {error}.", advice=GET_ONE) from error
        except (ProofError, SavedTextError) as error:
            raise ConfigurationError(f"{path} failed verification: {error}.") from error
    return found


def parse_signed(text: str) -> SignedReceipt | Note:
    return SignedReceipt.parse(text) if text.startswith(FIRST_LINE) else Note.parse(text)
