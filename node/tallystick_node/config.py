"""Settings of a node: `node.toml` in its directory, overridden by `TALLYSTICK_…` variables.

A nested setting is `TALLYSTICK_SECTION__NAME`; a variable beats the file, the file beats the
default. Unknown names are errors: a misspelt setting is not a default.
"""

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final, Literal, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    ValidationError,
    model_validator,
)
from pydantic_settings import (
    BaseSettings,
    InitSettingsSource,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
    SettingsError,
)

from tallystick_ledger.config.documents import parse_toml
from tallystick_ledger.config.settings import PREFIX, complaint, misspelt_variable
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_node.errors import ConfigError
from tallystick_node.limits import (
    CHECKPOINT_EVERY_BYTES,
    DAILY_LOG_BYTES,
    MAX_BLOCK_BODY_BYTES,
    MAX_BULK_QUEUE_BYTES,
    MAX_SIZE_PER_MESSAGE,
    NEWCOMER_BYTES_PER_S,
)

CONFIG_FILE: Final = "node.toml"
# What the queue to a peer holds, with room for two that are a little longer.
_MAX_INFLIGHT_MESSAGES: Final = MAX_BULK_QUEUE_BYTES // MAX_SIZE_PER_MESSAGE - 2


# HOST:PORT with IPv6 in brackets.
_PLAIN_ADDRESS: Final = re.compile(r"(\[[^\]]*\]|[^:/,\[\]]*):(?P<port>[0-9]{1,5})")
# What gRPC takes besides for its own ports, such as unix:PATH.
_GRPC_ADDRESS: Final = re.compile(r"(unix|unix-abstract|dns|ipv4|ipv6):.+")
# gRPC's longer ways to write HOST:PORT; settings of peers may have them since release 0.1.
_LONGER_WAY: Final = re.compile(r"(dns:(///)?|ipv4:|ipv6:)(?=.*:)")
_MAX_PORT: Final = 65_535


def _check_address(address: str) -> str:
    return address if _GRPC_ADDRESS.fullmatch(address) else _check_plain_address(address)


def _check_peer_address(address: str) -> str:
    return _check_plain_address(_LONGER_WAY.sub("", address, count=1))


def _check_plain_address(address: str) -> str:
    found = _PLAIN_ADDRESS.fullmatch(address)
    if found is None:
        raise ValueError(
            f"must be HOST:PORT, such as 127.0.0.1:7401 or [::1]:7401, not {address!r}"
        )
    if int(found["port"]) > _MAX_PORT:
        raise ValueError(f"must have a port up to {_MAX_PORT}, not {found['port']}")
    return address


def _check_metrics_address(address: str | None) -> str | None:
    if not address:  # a variable without text switches off what the file has
        return None
    if address.isdecimal():  # a port of 127.0.0.1
        _check_plain_address(f":{address}")
        return address
    return _check_address(address)


_Address = Annotated[str, AfterValidator(_check_address)]
_PeerAddress = Annotated[str, AfterValidator(_check_peer_address)]
_LinksAddress = Annotated[
    str | None, AfterValidator(lambda each: each and _check_plain_address(each))
]
_MetricsAddress = Annotated[str | None, AfterValidator(_check_metrics_address)]


class _Section(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)


class PeerAddress(_Section):
    """Where another node of the ledger is reached.

    Attributes:
        peer: host:port of its peer port.
        client: host:port of its client port, given to clients as the leader's address.
    """

    peer: _PeerAddress
    client: _Address


class RaftSettings(_Section):
    """Time is counted in ticks.

    A follower stands for election after 1 to 2 times `election_ticks` without a leader's word.

    Attributes:
        tick_ms: length of a tick.
        heartbeat_ticks: ticks between a leader's heartbeats.
        election_ticks: shortest silence before an election.
        max_inflight_messages: appends on the way to one peer (1 MiB each); above 30 counts as 30.
        max_uncommitted_bytes: above this a proposal is dropped.
        max_clock_ahead_ms: a block further ahead of this node's clock is not accepted, unless most
            other nodes take it.
        lead_with_any_clock: lead although this node's clock is far from the others', or more than a
            year past the last block.
    """

    tick_ms: int = Field(default=50, ge=1, le=10_000)
    heartbeat_ticks: int = Field(default=2, ge=1)
    election_ticks: int = Field(default=20, ge=3)
    max_inflight_messages: Annotated[
        int, AfterValidator(lambda count: min(count, _MAX_INFLIGHT_MESSAGES))
    ] = Field(default=16, ge=1, le=256)
    max_uncommitted_bytes: int = Field(default=8 * 1024 * 1024, ge=1024 * 1024)
    max_clock_ahead_ms: int = Field(default=500, ge=1)
    lead_with_any_clock: bool = False

    @model_validator(mode="after")
    def _elect_after_heartbeats(self) -> Self:
        if self.heartbeat_ticks >= self.election_ticks:
            raise ValueError(
                f"must have heartbeat_ticks ({self.heartbeat_ticks}) below election_ticks "
                f"({self.election_ticks}): followers would take a healthy leader for lost"
            )
        return self


class WorkSettings(_Section):
    """How much the node works at once.

    Attributes:
        verify_threads: threads of one batch verification; 0: cores divided by `nodes_per_machine`,
            but all cores for a small batch of the leader, for which the other nodes wait.
        nodes_per_machine: nodes that share this machine's cores.
        checkpoint_every_bytes: log applied between two checkpoints of state, at least.
        daily_log_bytes: what each principal may write to the log in a day; the same on all nodes.
        newcomer_bytes_per_s: old log that this node, as leader, gives to nodes without a vote.
    """

    verify_threads: int = Field(default=0, ge=0, le=256)
    nodes_per_machine: int = Field(default=1, ge=1, le=64)
    checkpoint_every_bytes: int = Field(default=CHECKPOINT_EVERY_BYTES, ge=1)
    daily_log_bytes: int = Field(default=DAILY_LOG_BYTES, ge=MAX_BLOCK_BODY_BYTES)
    newcomer_bytes_per_s: int = Field(default=NEWCOMER_BYTES_PER_S, ge=1024)

    def threads(self, core_count: int) -> int:
        """Threads of one batch verification on a machine with so many cores."""
        return self.verify_threads or max(1, core_count // self.nodes_per_machine)

    def usual_threads(self, core_count: int) -> int:
        """The same for a small batch of the leader."""
        return self.verify_threads or core_count


class LogSettings(_Section):
    """What the node says while it runs.

    Attributes:
        level: least severe message that is written.
        format: `console` for people, `json` for machines.
    """

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["console", "json"] = "json"


class NodeConfig(BaseSettings):
    """All settings of one node.

    Attributes:
        directory: the node's directory (given by who loads it, not by the file).
        raft_id: its id in the genesis.
        listen_client: host:port of the public interface.
        listen_peer: host:port for the other nodes.
        listen_links: host:port for links of the SDK; without it any port of the public interface,
            and none if it is empty.
        listen_metrics: host:port of the Prometheus endpoint; none without it.
        reflection: whether the client port tells tools such as grpcurl what it offers.
        nodes: every node of the genesis by Raft id, this one included.
    """

    model_config: ClassVar[SettingsConfigDict] = SettingsConfigDict(
        env_prefix=PREFIX, env_nested_delimiter="__", extra="forbid", frozen=True
    )
    # What the file says, while `load` reads it.
    _lines: ClassVar[dict[str, Any]] = {}

    directory: Path
    raft_id: int = Field(ge=1, le=65_535)
    listen_client: _Address
    listen_peer: _PeerAddress
    listen_links: _LinksAddress = None
    listen_metrics: _MetricsAddress = None
    reflection: bool = True
    nodes: dict[int, PeerAddress]
    raft: RaftSettings = RaftSettings()
    work: WorkSettings = WorkSettings()
    log: LogSettings = LogSettings()

    @property
    def links_address(self) -> str:
        """Where links of the SDK are taken, host:port; empty for nowhere."""
        if self.listen_links is not None:
            return self.listen_links
        host, _, _ = self.listen_client.rpartition(":")
        return f"{host}:0" if _PLAIN_ADDRESS.fullmatch(self.listen_client) else ""

    @classmethod
    def load(cls, directory: Path) -> "NodeConfig":
        """Read `directory`/node.toml and the environment.

        Raises:
            ConfigError: missing file, unknown or bad setting; the message names it and its line.
        """
        path = directory / CONFIG_FILE
        misspelt = misspelt_variable(os.environ)
        if misspelt:
            raise ConfigError(misspelt)
        try:
            text = decode_text(path.read_bytes())
            config = _reader(parse_toml(text))(directory=directory)  # type: ignore[call-arg]
        except OSError as error:
            raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
        except ValidationError as error:
            raise ConfigError(
                complaint(cls, error.errors(), path=path, text=text, variables=os.environ)
            ) from error
        except (SavedTextError, SettingsError) as error:
            raise ConfigError(f"{path}: {error}") from error
        if config.raft_id not in config.nodes:
            raise ConfigError(f"{path}: nodes has no entry for this node, {config.raft_id}")
        return config

    def membership(self, genesis: Genesis, rows: bytes = b"") -> Membership:
        """The nodes of a ledger, each where operators have ordered it, or else as the settings say.

        Args:
            genesis: of the ledger.
            rows: the state's table of nodes; none for those of the genesis.

        Raises:
            ConfigError: nobody says where a node is; the message names all that are missing. A node
                that joined later need not know them: they may be gone by now.
        """
        found = Membership.from_rows(genesis, rows)
        missing = ", ".join(
            str(raft_id)
            for raft_id, member in found.members.items()
            if not member.peer_address and raft_id not in self.nodes
        )
        if missing and self.raft_id in Membership.from_genesis(genesis).members:
            raise ConfigError(
                f"{self.directory / CONFIG_FILE}: nodes has no entry for these nodes of the "
                f"ledger: {missing}"
            )
        return replace(
            found, members={each: self._placed(found.members[each]) for each in found.members}
        )

    def _placed(self, member: Member) -> Member:
        place = self.nodes.get(member.raft_id)
        if member.peer_address or place is None:
            return member
        return replace(member, client_address=place.client, peer_address=place.peer)

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """The environment, then the file, then defaults."""
        del dotenv_settings, file_secret_settings
        return init_settings, env_settings, InitSettingsSource(settings_cls, cls._lines)


def _reader(lines: dict[str, Any]) -> type[NodeConfig]:
    """NodeConfig bound to a file's lines: pydantic-settings takes its sources from the class."""

    class FileConfig(NodeConfig):
        _lines = lines

    return FileConfig
