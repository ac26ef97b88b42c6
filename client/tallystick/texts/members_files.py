"""Reads and writes members files.

After a membership change, the client caches a members file next to the profile
(`tallystick.reading.membership`).
"""

import hashlib
import math
import re
import ssl
from pathlib import Path
from typing import Final

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_ledger.records import Authority, AuthorityOperation

_PEM: Final = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
GET_ONE: Final = (
    "The membership may have changed. Get the latest members file from a user of the ledger "
    "(`tallystick members save FILE`), and add --members FILE."
)


def read_kept(path: Path, genesis: Genesis) -> MembersFile:
    """Reads the cached, already verified members file, or returns an empty one.

    Raises:
        ConfigurationError: The file is corrupt, or is for another ledger.
    """
    if not path.is_file():
        return MembersFile(genesis)
    try:
        file = MembersFile.parse(read_text(path))
        History.kept(file)
        if file.genesis != genesis:
            raise ProofError("the file is for another ledger")
    except ProofError as error:
        raise ConfigurationError(
            f"Invalid members file {path}: {error}.", advice="Delete the file."
        ) from error
    return file


def keep(path: Path, file: MembersFile) -> None:
    """Saves a members file, unless the existing file has a longer history.

    Raises:
        ConfigurationError: The existing file is invalid.
        OSError: The file cannot be written.
    """
    with locked(path):
        if len(read_kept(path, file.genesis).steps) <= len(file.steps):
            write_text(path, file.encode())


def read_given(path: Path, genesis: Genesis) -> tuple[MembersFile, History]:
    """Reads a user-supplied members file and verifies it against the genesis.

    Raises:
        InvalidArgument: The file cannot be read, or fails verification.
    """
    try:
        file = MembersFile.parse(read_text(path, error_type=InvalidArgument))
        return file, file.verify(genesis)
    except ProofError as error:
        raise InvalidArgument(f"Invalid members file {path}: {error}.") from error


def find_history(genesis: Genesis, given: Path | None, directory: Path) -> History:
    """Returns a ledger's membership history from local files, without any requests.

    Uses the user's `given` file, or else a cached file in `directory`, or else the genesis.

    Raises:
        InvalidArgument: The file cannot be read, or fails verification.
    """
    path = given or directory / file_name(genesis.ledger_id)
    if given is None and not path.is_file():
        return History.from_genesis(genesis)
    return read_given(path, genesis)[1]


def authorities(tls: bytes, file: MembersFile, history: History) -> bytes:
    """Returns the CA certificates to trust: those in `tls`, plus those that operators added, minus
    those that they removed.

    Args:
        tls: The configured CA certificates, as PEM.
        file: The members file, with the certificates of added CAs.
        history: The file's history, which lists removed CAs. Removals are ignored if they would
            leave none, because gRPC would then trust the system's CAs.
    """
    given = _certificates(tls)
    known = dict.fromkeys((*given, *file.certificates))
    left = [each for each in known if hashlib.sha256(each).digest() not in history.ended]
    if not left or left == given:
        return tls
    return "".join(map(ssl.DER_cert_to_PEM_cert, left)).encode()


def listed_authorities(tls: bytes, history: History) -> bytes:
    """Returns the CA certificates in `tls` that the ledger lists, or all if it lists none of them.

    Also returns all while the ledger has named only one CA. Operators list the present CA together
    with the first new one, and may sign the two proposals in either order.
    """
    listed = history.named(_certificates(tls))
    if not listed or len(history.ended | (history.authorities or set())) < 2:
        return tls
    return "".join(map(ssl.DER_cert_to_PEM_cert, listed)).encode()


def successors(tls: bytes, file: MembersFile, history: History) -> tuple[bytes, ...]:
    """Returns the file's CA certificates that were added after all of those in `tls`.

    There are none if the history names no CA in `tls`. A history can be cut short, so an earlier CA
    may have been removed since, perhaps because its key was stolen.
    """
    added = {
        record.certificate_hash: sequence
        for sequence, _, record in history.steps
        if isinstance(record, Authority) and record.operation is AuthorityOperation.ADD
    }
    trusted = (hashlib.sha256(each).digest() for each in _certificates(tls))
    newest = max((added[each] for each in trusted if each in added), default=math.inf)
    named = history.named(file.certificates)
    return tuple(each for each in named if added[hashlib.sha256(each).digest()] > newest)


def _certificates(pem: bytes) -> list[bytes]:
    return [ssl.PEM_cert_to_DER_cert(each) for each in _PEM.findall(pem.decode())]
