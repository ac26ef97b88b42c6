"""Creates the files of a new ledger, for `prepare`, a shop and a local cluster."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from tallystick.keys.keyfile import existing_or_new
from tallystick.profile import FILE_NAME, KEYS_DIRECTORY, write_profile
from tallystick_admin import pki
from tallystick_admin.addresses import (
    METRICS_HOST,
    NodeAddresses,
    parse_host,
    settings,
)
from tallystick_admin.bundles import CA_PATH, CERTIFICATE_PATH, Bundle, KeyRequest, prove_provider
from tallystick_admin.file_names import AUTHORITY_DIRECTORY, OPERATOR_KEY_FILE
from tallystick_admin.genesis_parameters import (
    GenesisParameters,
)
from tallystick_cli.support.operators.provider_proofs import save_proofs
from tallystick_cli.support.operators.providers import provider_name
from tallystick_ledger.ids import PublicKey
from tallystick_node.admin.key_backup import KEEP_DIRECTORY, KEPT_FILES
from tallystick_node.config import CONFIG_FILE
from tallystick_node.directory_sync import replace_file
from tallystick_node.peers.identity import GENESIS_FILE


@dataclass(frozen=True, slots=True)
class LedgerPlan:
    """A new ledger's nodes and terms.

    `public` has each node's address for clients. A node without a request gets new keys.
    """

    places: Mapping[int, NodeAddresses]
    public: Mapping[int, str]
    requests: Mapping[int, KeyRequest]
    terms: GenesisParameters
    metrics_host: str = METRICS_HOST

    @property
    def requested_operators(self) -> dict[PublicKey, int]:
        """The operator keys that the requests name, each with the ID of its founder's node."""
        requests = sorted(self.requests.items())
        return {each.operator_key: raft_id for raft_id, each in requests if each.operator_key}

    @property
    def own_node(self) -> int | None:
        """The node of the founder who prepares the ledger, if all others have sent requests."""
        own = self.places.keys() - self.requests.keys()
        return min(own) if self.requests and len(own) == 1 else None

    @property
    def needs_operator_key(self) -> bool:
        """False if every founder has its own, because the preparing founder would then have two."""
        return len(self.requested_operators) < len(self.places)

    def certificate_names(self, raft_id: int) -> list[str]:
        hosts = (self.places[raft_id].client, self.public[raft_id])
        return [*pki.DEFAULT_NAMES, *map(parse_host, hosts)]


def create_ledger(directory: Path, plan: LedgerPlan, now_ns: int) -> dict[int, Bundle]:
    """Writes the operator's key and profile, the CA and the key backups. Returns the bundles.

    Raises:
        LedgerError: The genesis is invalid.
    """
    backups = {each: directory / KEEP_DIRECTORY / pki.node_name(each) for each in plan.places}
    requests = {
        each: plan.requests.get(each) or KeyRequest.create(backups[each], each, now_ns)
        for each in plan.places
    }
    key_file = f"{KEYS_DIRECTORY}/{OPERATOR_KEY_FILE}" if plan.needs_operator_key else None
    own = existing_or_new(directory / key_file, "operator").key.public_key if key_file else None
    requested = (each for each in plan.requested_operators if each not in plan.terms.operators)
    terms = replace(plan.terms, operators=(*plan.terms.operators, *requested))
    nodes = [each.genesis_node for each in requests.values()]
    genesis = terms.genesis(os.urandom(32), nodes, own).encode()
    proofs = [proof for each in requests.values() for proof in each.proofs]
    ca = pki.make_ca(now_ns=now_ns)
    if key_file and (own_node := plan.own_node):
        proofs.append(prove_provider(own_node, backups[own_node], directory / key_file))
        ca = pki.make_ca(now_ns=now_ns, cluster_name=provider_name(own_node))
    pki.write_ca(directory / AUTHORITY_DIRECTORY, ca)
    bundles = {}
    for raft_id, request in requests.items():
        files = {
            CONFIG_FILE: settings(raft_id, plan.places, plan.metrics_host).encode(),
            GENESIS_FILE: genesis,
            CA_PATH: ca.certificate_pem,
            CERTIFICATE_PATH: pki.grant_certificate(
                ca,
                raft_id,
                request.certificate,
                now_ns=now_ns,
                names=plan.certificate_names(raft_id),
            ),
        }
        if raft_id not in plan.requests:
            Bundle(files).unpack(backups[raft_id], *files)
            paths = {name: backups[raft_id] / name for name in KEPT_FILES}
            files = {name: path.read_bytes() for name, path in paths.items() if path.exists()}
        bundles[raft_id] = Bundle(files, proofs)
    replace_file(directory / GENESIS_FILE, genesis)
    replace_file(directory / pki.CA_CERTIFICATE_FILE, ca.certificate_pem)
    inside = tuple(place.client for place in plan.places.values())
    write_profile(directory / FILE_NAME, endpoints=inside, key=key_file)
    save_proofs(directory, proofs)
    return bundles
