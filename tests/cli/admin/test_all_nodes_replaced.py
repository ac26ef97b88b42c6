"""A ledger and its receipts, profiles and audits survive replacing all original nodes."""

import asyncio
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog, compare
from tests.campaign.clients import SdkClient, under_load
from tests.campaign.run import settle
from tests.client.whole_command import tallystick
from tests.cluster.nodes import Nodes
from tests.cluster.random_transfers import RandomTransfers, setup_traffic

from tallystick import Client, Signer
from tallystick.profile import write_profile
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import stop_nodes
from tallystick_cluster.membership import add_node, remove_node
from tallystick_demo.log_replay import Acknowledgement, replay_nodes

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

NO_ANSWER = 5  # exit code of the command line


class Listener(AcknowledgementLog):
    """Also tracks the longest time without a response."""

    def __init__(self) -> None:
        super().__init__()
        self.longest_silence_s = 0.0
        self._heard_s = time.monotonic()

    def record(self, envelope: bytes, told: Acknowledgement, sent_after: int) -> None:
        now_s = time.monotonic()
        self.longest_silence_s = max(self.longest_silence_s, now_s - self._heard_s)
        self._heard_s = now_s
        super().record(envelope, told, sent_after)


@dataclass(frozen=True)
class Person:
    """A user who only has the profile and files from the ledger's first day."""

    home: Path

    @classmethod
    def of(cls, home: Path, layout: ClusterLayout) -> "Person":
        home.mkdir()
        (home / "ca.pem").write_bytes(layout.ca_pem)
        (home / "genesis.bin").write_bytes(layout.genesis)
        write_profile(home / "tallystick.toml", endpoints=layout.endpoints)
        return cls(home)

    def proves(self, name: str, traffic: RandomTransfers) -> Path:
        """Makes a payment and saves the receipt."""
        payer, payee = traffic.parties[:2]
        signer = Signer(payer.key, payer.principal)
        with Client.from_profile(self.home) as client:
            paid = client.payments.transfer(payer.account, payee.account, 1, signer=signer)
            receipt = client.proofs.receipt(payer.account, paid.sequence, signer=signer)
        assert receipt is not None
        path = self.home / name
        path.write_text(receipt.encode())
        return path


def test_ledger_survives_replacement_of_all_original_nodes(
    changeable: Nodes, tmp_path: Path
) -> None:
    first = changeable.layout
    traffic, witness = setup_traffic(first), Listener()
    used, untouched = (Person.of(tmp_path / name, first) for name in ("used", "untouched"))
    receipts = [used.proves("first.tlog-proof", traffic)]
    asyncio.run(_replace_all(first, traffic, witness, used))
    print(f"\nlongest silence at the SDK: {witness.longest_silence_s:.2f} s")

    layout = ClusterLayout.open(first.directory)
    assert [node.raft_id for node in layout.nodes] == [4, 5, 6]
    receipts.append(used.proves("last.tlog-proof", traffic))
    members = tmp_path / "members.json"
    assert "nodes 4, 5, 6" in tallystick("members", "save", members, "--profile", used.home)

    mine = ("--profile", untouched.home)
    said = tallystick("members", "save", tmp_path / "x", *mine, exit_code=NO_ANSWER)
    assert "members take FILE" in said
    assert "--members FILE" in tallystick("verify", receipts[1], *mine, exit_code=1)
    genesis = ("--genesis", untouched.home / "genesis.bin")
    for receipt in receipts:
        said = tallystick("verify", receipt, *genesis, "--members", members)
        assert "cosigned by 3 of 3 nodes" in said
    assert "these nodes from now on" in tallystick("members", "take", members, *mine)
    untouched.proves("late.tlog-proof", traffic)

    digest = settle(layout)
    stop_nodes(layout)
    assert compare(replay_nodes(layout), witness, digest) + witness.contradictions == []
    assert not witness.refused
    signed = [part for receipt in receipts for part in ("--signed", receipt)]
    assert "matches the signed checkpoints" in tallystick(
        "audit", layout.node_directory(6), *genesis, *signed
    )


async def _replace_all(
    layout: ClusterLayout, traffic: RandomTransfers, witness: AcknowledgementLog, used: Person
) -> None:
    """Replaces the three nodes one by one under load, adding each new node first."""
    client = SdkClient(layout, traffic, witness)
    try:
        async with under_load(client, traffic, witness, workers=8, seed=1):
            for leaving in (1, 2, 3):
                await witness.more(50)
                layout = await asyncio.to_thread(add_node, layout)
                layout = await asyncio.to_thread(remove_node, layout, leaving)
                if leaving == 2:  # the only time that this profile is used in between
                    await asyncio.to_thread(tallystick, "status", "--profile", used.home)
            await witness.more(50)
    finally:
        await client.close()
