"""Checks a node's saved keys against the ledger, and certifies them after a CA rotation.

A key backup keeps the certificate that the node had when it was copied. The ledger, not that
certificate, determines whose key it is: a CA that the operators have approved may sign the current
or next key of a node that has not left, and no other key.
"""

import shlex
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
)

from tallystick.texts.members_files import authorities
from tallystick_admin import pki
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.locations import read_members
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.membership import Membership
from tallystick_node.config import NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import INCARNATION_BYTES, NodeIdentity


@dataclass(frozen=True, slots=True)
class LedgerKeys:
    """The node keys and CAs that a ledger lists.

    Attributes:
        file: The members file, with the certificates of the approved CAs.
        history: The file's verified history.
        membership: The nodes of the running ledger, or those at the end of a backup.
    """

    file: MembersFile
    history: History
    membership: Membership

    @classmethod
    def from_backup(cls, backup: Backup) -> Self:
        """Reads and verifies a backup's members file, raising `InvalidArgument` if invalid."""
        file, history = read_members(backup, backup.genesis)
        return cls(file, history, history.at(backup.contents.tree.size))

    def trusted_cas(self, ca_pem: bytes) -> bytes:
        """Returns `ca_pem` with the CAs that operators have added, without those removed."""
        return authorities(ca_pem, self.file, self.history)

    def certify(
        self, ca: pki.CertificateAuthority, old_pem: bytes, names: Sequence[str] | None
    ) -> bytes:
        """Issues a certificate for the key in `old_pem`, which another CA has signed.

        Anybody can write any host into such a certificate, so only `names` are certified.

        Raises:
            ValueError: The ledger does not list the CA or the key, or `names` is required.
        """
        if not _ca_fingerprints(ca.certificate_pem) <= (self.history.authorities or set()):
            raise ValueError(
                "the certificate was signed by a different certificate authority, and the "
                "operators have not approved this one, or have removed it"
            )
        key, listed = pki.transport_identity(old_pem), pki.certificate_hosts(old_pem)
        for node in (*self.membership.members.values(), *self.membership.invited.values()):
            own_name = pki.node_name(node.raft_id)
            if key not in {node.transport_identity, node.next_identity} or own_name not in listed:
                continue
            hosts = _own_hosts(old_pem, node.raft_id)
            if hosts and names is None:
                raise ValueError(
                    f"the old certificate lists the hosts {hosts}. Check that they belong to node "
                    f"{node.raft_id}, and pass each with --host"
                )
            return pki.replace_certificate(
                ca, old_pem, node.raft_id, now_ns=time.time_ns(), names=names or pki.DEFAULT_NAMES
            )
        raise ValueError("the key is not the current or next key of any node of the ledger")

    def problem_with(self, directory: Path, backup: str) -> str:
        """Returns why a node restored from the keys in `directory` would not work, or ""."""
        try:
            raft_id = NodeConfig.load(directory).raft_id
            saved = NodeIdentity.with_incarnation(directory, raft_id, bytes(INCARNATION_BYTES))
            certificate = x509.load_pem_x509_certificate(saved.certificate_pem)
            keys = (load_pem_private_key(saved.key_pem, None), certificate)
            spki = (Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
            is_pair = len({each.public_key().public_bytes(*spki) for each in keys}) == 1
            known = _ca_fingerprints(saved.ca_pem)
        except (NodeError, OSError, TypeError, ValueError) as error:
            return f"{directory} cannot be used: {error}."
        member, key = self.membership.members.get(raft_id), saved.member.transport_identity
        if saved.genesis != self.file.genesis:
            return f"{directory} belongs to another ledger."
        if member is None:
            return (
                f"{directory} belongs to node {raft_id}, which is not a member of the ledger at "
                "the end of the backup."
            )
        listed = (member.transport_identity, member.ledger_key, member.cosigner_key)
        if not is_pair or listed != (key, saved.member.ledger_key, saved.member.cosigner_key):
            return (
                f"{directory} does not have the keys that the backup lists for node {raft_id}. "
                "After `tallystick node rekey`, save the keys and back up the ledger again."
            )
        if certificate.not_valid_after_utc.timestamp() < time.time():
            why = "has expired"
        elif not (self.history.authorities or set()) <= known or not is_valid_certificate(
            saved.certificate_pem, key, self.trusted_cas(saved.ca_pem)
        ):
            why = "predates a change of the certificate authority"
        else:
            return ""
        options = f"--authority CA --backup {shlex.quote(backup)}"
        for host in _own_hosts(saved.certificate_pem, raft_id):
            options += f" --host {shlex.quote(host)}"
        return (
            f"The certificate in {directory} {why}. Run `tallystick node renew "
            f"{shlex.quote(str(directory))} {options}` with the newest CA. If another provider "
            "holds it, send only node.pem and ca.pem from identity/, have it run `tallystick node "
            f"renew node.pem {options}`, and put both files back."
        )


def _own_hosts(certificate_pem: bytes, raft_id: int) -> list[str]:
    """Returns a certificate's hosts, without the names that every node gets."""
    common = {pki.node_name(raft_id), *pki.DEFAULT_NAMES}
    return [each for each in pki.certificate_hosts(certificate_pem) if each not in common]


def _ca_fingerprints(ca_pem: bytes) -> set[bytes]:
    return {each.fingerprint(SHA256()) for each in x509.load_pem_x509_certificates(ca_pem)}
