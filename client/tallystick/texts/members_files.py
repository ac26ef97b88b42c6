"""Members files as people and profiles keep them: who the nodes of a ledger were, and are.

A profile's own file lies beside it. The client writes it, once the nodes of the ledger have changed
(`tallystick.reading.membership`).
"""

import hashlib
import re
import ssl
from pathlib import Path
from typing import Final

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile, file_name

_PEM: Final = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
GET_ONE: Final = (
    "Nodes may have joined since. Get the ledger's newest members file from somebody who uses it "
    "(`tallystick members save FILE`), and add --members FILE."
)


def read_kept(path: Path, genesis: Genesis) -> MembersFile:
    """Reads what a client has kept, and verified before; without a file nothing has changed yet.

    Raises:
        ConfigurationError: It is damaged, or of another ledger.
    """
    if not path.is_file():
        return MembersFile(genesis)
    try:
        file = MembersFile.parse(read_text(path))
        History.kept(file)
        if file.genesis != genesis:
            raise ProofError("it is of another ledger")
    except ProofError as error:
        raise ConfigurationError(
            f"{path} does not say who the nodes are: {error}.", advice="Remove it."
        ) from error
    return file


def keep(path: Path, file: MembersFile) -> None:
    """Writes a verified file, unless another process has kept a longer one there.

    Raises:
        ConfigurationError: What is there cannot be used.
        OSError: It cannot be written.
    """
    with locked(path):
        if len(read_kept(path, file.genesis).steps) <= len(file.steps):
            write_text(path, file.encode())


def read_given(path: Path, genesis: Genesis) -> tuple[MembersFile, History]:
    """Reads a members file from anybody, and verifies it.

    Raises:
        InvalidArgument: It cannot be read, or proves nothing about this ledger.
    """
    try:
        file = MembersFile.parse(read_text(path, error_type=InvalidArgument))
        return file, file.verify(genesis)
    except ProofError as error:
        raise InvalidArgument(f"{path} does not say who the nodes are: {error}.") from error


def find_history(genesis: Genesis, given: Path | None, directory: Path) -> History:
    """Returns who the nodes of a ledger were, for somebody who asks none of them.

    Args:
        genesis: Of the ledger.
        given: A members file that the user names.
        directory: Where one may lie otherwise. Without any, the nodes are those of the genesis.

    Raises:
        InvalidArgument: The file cannot be read, or proves nothing about this ledger.
    """
    path = given or directory / file_name(genesis.ledger_id)
    if given is None and not path.is_file():
        return History.from_genesis(genesis)
    return read_given(path, genesis)[1]


def authorities(tls: bytes, file: MembersFile, history: History) -> bytes:
    """Returns the TLS authorities that a client trusts, as operators have changed them.

    Args:
        tls: Those that it has been given, PEM.
        file: Has the certificates of those that came later.
        history: Of the file. What it says was ended counts no longer, unless that leaves none:
            gRPC would trust those of the system then.
    """
    given = [ssl.PEM_cert_to_DER_cert(each) for each in _PEM.findall(tls.decode())]
    known = dict.fromkeys((*given, *file.certificates))
    left = [each for each in known if hashlib.sha256(each).digest() not in history.ended]
    if not left or left == given:
        return tls
    return "".join(map(ssl.DER_cert_to_PEM_cert, left)).encode()
