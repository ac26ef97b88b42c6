"""Node settings, from `node.toml` and `TALLYSTICK_…` environment variables.

Variables override the file, which overrides the defaults. Nested settings use the form
`TALLYSTICK_SECTION__NAME`. Unknown names are errors, so a typo cannot silently select a default.
"""

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final, Literal, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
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

from tallystick_ledger.config.settings import PREFIX, format_validation_error, misspelt_variable
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.config.toml_json_parsing import parse_toml
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_node.errors import ConfigError
from tallystick_node.limits import (
    ARCHIVE_POLL_S,
    CHECKPOINT_EVERY_BYTES,
    DAILY_LOG_BYTES,
    MAX_BLOCK_BODY_BYTES,
    MAX_BULK_QUEUE_BYTES,
    MAX_SIZE_PER_MESSAGE,
    MIN_KEEP_DAYS,
    NEWCOMER_BYTES_PER_S,
    SCRUB_BYTES_PER_S,
    SCRUB_PAUSE_S,
)
from tallystick_node.listener import unix_socket_path

CONFIG_FILE: Final = "node.toml"
# The capacity of a peer's send queue, less headroom for two oversized messages.
_MAX_INFLIGHT_MESSAGES: Final = MAX_BULK_QUEUE_BYTES // MAX_SIZE_PER_MESSAGE - 2


# HOST:PORT with IPv6 in brackets.
_PLAIN_ADDRESS: Final = re.compile(r"(\[[^\]]*\]|[^:/,\[\]]*):(?P<port>[0-9]{1,5})")
# Other address schemes that gRPC accepts, such as unix:PATH.
_GRPC_ADDRESS: Final = re.compile(r"(unix|unix-abstract|dns|ipv4|ipv6):.+")
# gRPC's prefixed forms of HOST:PORT, accepted for peers since release 0.1.
_LONGER_WAY: Final = re.compile(r"(dns:(///)?|ipv4:|ipv6:)(?=.*:)")
_MAX_PORT: Final = 65_535


def _check_address(address: str) -> str:
    return address if _GRPC_ADDRESS.fullmatch(address) else _check_plain_address(address)


def _check_listen_address(address: str) -> str:
    return address if unix_socket_path(address) else _check_peer_address(address)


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
    if not address:  # an empty variable disables the file's setting
        return None
    if address.isdecimal():  # a bare port, on 127.0.0.1
        _check_plain_address(f":{address}")
        return address
    return _check_plain_address(address)


def _parse_node_name(name: object) -> int:
    """Returns the Raft id in `node-1` or `1`, or 0 for an empty name."""
    if name == "":  # an empty variable disables the file's setting
        return 0
    found = re.fullmatch("(?:node-)?([0-9]{1,5})", str(name))
    if found is None:
        raise ValueError(f'must be a node\'s name, such as "node-1", not {name!r}')
    return int(found[1])


_Address = Annotated[str, AfterValidator(_check_address)]
_PeerAddress = Annotated[str, AfterValidator(_check_peer_address)]
_LinksAddress = Annotated[
    str | None, AfterValidator(lambda each: each and _check_plain_address(each))
]
_MetricsAddress = Annotated[str | None, AfterValidator(_check_metrics_address)]


class _ConfigSection(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)


class PeerAddress(_ConfigSection):
    """The addresses at which one node accepts peers and clients.

    Attributes:
        peer: The host:port for Raft traffic.
        client: The host:port for clients, returned to them as the leader hint.
    """

    peer: _PeerAddress
    client: _Address


class RaftSettings(_ConfigSection):
    """Raft timing and flow control settings. Timeouts are measured in ticks.

    A follower starts an election after 1 to 2 times `election_ticks` without hearing from a leader.

    Attributes:
        tick_ms: The length of one tick, in milliseconds.
        heartbeat_ticks: The leader's heartbeat interval.
        election_ticks: The minimum election timeout.
        max_inflight_messages: Maximum appends in flight to one peer (1 MiB each). Capped at 30.
        max_uncommitted_bytes: The size of the uncommitted log above which proposals are dropped.
        max_clock_ahead_ms: How far a block's timestamp may be ahead of this node's clock. A later
            block is rejected unless most other nodes accept it.
        lead_with_any_clock: Allows this node to lead even if its clock is far from its peers'
            clocks, or more than a year past the last block.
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
    def _check_election_timeout(self) -> Self:
        if self.heartbeat_ticks >= self.election_ticks:
            raise ValueError(
                f"must have heartbeat_ticks ({self.heartbeat_ticks}) below election_ticks "
                f"({self.election_ticks}), or followers would time out on a healthy leader"
            )
        return self


class WorkSettings(_ConfigSection):
    """Settings for CPU use, snapshots and rate limits.

    Attributes:
        verify_threads: Threads per batch signature verification. 0 uses the cores divided by
            `nodes_per_machine`, or all cores for the leader's small batches, while followers wait.
        nodes_per_machine: Number of nodes that share this machine's cores.
        checkpoint_every_bytes: Minimum amount of log to apply between two state snapshots.
        daily_log_bytes: Each principal's daily quota of log bytes. Must be the same on all nodes.
        newcomer_bytes_per_s: The rate at which this node, as leader, sends old log to learners.
        scrub_bytes_per_s: The rate at which segments are verified in the background, in bytes of
            uncompressed log. 0 turns scrubbing off, but not repairs.
        scrub_pause_s: The pause after all segments have been verified.
    """

    verify_threads: int = Field(default=0, ge=0, le=256)
    nodes_per_machine: int = Field(default=1, ge=1, le=64)
    checkpoint_every_bytes: int = Field(default=CHECKPOINT_EVERY_BYTES, ge=1)
    daily_log_bytes: int = Field(default=DAILY_LOG_BYTES, ge=MAX_BLOCK_BODY_BYTES)
    newcomer_bytes_per_s: int = Field(default=NEWCOMER_BYTES_PER_S, ge=1024)
    scrub_bytes_per_s: int = Field(default=SCRUB_BYTES_PER_S, ge=0, le=2**40)
    scrub_pause_s: float = Field(default=SCRUB_PAUSE_S, ge=0.1, allow_inf_nan=False)

    def threads(self, core_count: int) -> int:
        return self.verify_threads or max(1, core_count // self.nodes_per_machine)

    def fast_path_threads(self, core_count: int) -> int:
        return self.verify_threads or core_count


class ArchiveSettings(_ConfigSection):
    """Settings for moving old log to the archive that `tallystick backup --follow` writes.

    Attributes:
        url: The archive: `s3://BUCKET/PREFIX`, or a directory, relative to the node's. The node
            needs only read access, with the usual `AWS_*` variables for S3.
        keep_days: The days of log to keep before the oldest snapshot from which the node replays.
            Below 97, corrections of older payments need the archive. Raising the number does not
            bring deleted log back.
        poll_s: The pause between two checks of the archive for new epochs.
    """

    url: str = Field(min_length=1)
    keep_days: int = Field(default=100, ge=MIN_KEEP_DAYS, le=100_000)
    poll_s: float = Field(default=ARCHIVE_POLL_S, ge=0.01, le=3_600)


class LogSettings(_ConfigSection):
    """Logging settings.

    Attributes:
        level: The minimum severity to log.
        format: `console` for human-readable output, or `json`.
    """

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["console", "json"] = "json"


class NodeConfig(BaseSettings):
    """All settings of one node.

    Attributes:
        directory: The node's directory. Set by the loader, not in the file.
        raft_id: The node's Raft id.
        listen_client: The host:port of the client gRPC API, or `unix:PATH` for a Unix socket.
        listen_peer: The host:port for Raft traffic from peers.
        listen_links: The host:port for the SDK's direct TLS connections. Defaults to a free port on
            the host of `listen_client`. Empty disables them.
        listen_metrics: The host:port of the Prometheus endpoint. Disabled if unset.
        reflection: Whether to enable gRPC reflection, for tools such as grpcurl.
        preferred_leader: The node that should lead, such as `"node-1"`, or 0 for any. It takes
            effect if a majority of the voters name the same node.
        nodes: The addresses of every node in the genesis, including this one, by Raft id. Entries
            for other members are optional. An address in the ledger is tried first.
        raft: Raft's timing and flow control.
        work: CPU use, snapshots and rate limits.
        log: The node's own log output.
        archive: Where old log goes. If unset, the node keeps the whole log.
    """

    model_config: ClassVar[SettingsConfigDict] = SettingsConfigDict(
        env_prefix=PREFIX, env_nested_delimiter="__", extra="forbid", frozen=True
    )
    # The file's settings, set during `load`.
    _lines: ClassVar[dict[str, Any]] = {}

    directory: Path
    raft_id: int = Field(ge=1, le=65_535)
    listen_client: Annotated[str, AfterValidator(_check_listen_address)]
    listen_peer: _PeerAddress
    listen_links: _LinksAddress = None
    listen_metrics: _MetricsAddress = None
    reflection: bool = True
    preferred_leader: Annotated[int, Field(le=65_535), BeforeValidator(_parse_node_name)] = 0
    nodes: dict[int, PeerAddress]
    raft: RaftSettings = RaftSettings()
    work: WorkSettings = WorkSettings()
    log: LogSettings = LogSettings()
    archive: ArchiveSettings | None = None

    @property
    def direct_address(self) -> str:
        """The listen address for clients' direct TLS connections, or "" if disabled."""
        if self.listen_links is not None:
            return self.listen_links
        host, _, _ = self.listen_client.rpartition(":")
        return "" if unix_socket_path(self.listen_client) else f"{host}:0"

    @classmethod
    def load(cls, directory: Path) -> "NodeConfig":
        """Loads and validates `node.toml`, with overrides from the environment.

        Raises:
            ConfigError: The file is missing, or a setting is unknown or invalid. The message names
                the setting and its line.
        """
        path = directory / CONFIG_FILE
        misspelt = misspelt_variable(os.environ)
        if misspelt:
            raise ConfigError(misspelt)
        try:
            text = decode_text(path.read_bytes())
            config = _config_class(parse_toml(text))(directory=directory)  # type: ignore[call-arg]
        except OSError as error:
            raise ConfigError(f"failed to read {path}: {error.strerror}") from error
        except ValidationError as error:
            raise ConfigError(
                format_validation_error(
                    cls, error.errors(), path=path, text=text, variables=os.environ
                )
            ) from error
        except (SavedTextError, SettingsError) as error:
            raise ConfigError(f"{path}: {error}") from error
        if config.raft_id not in config.nodes:
            raise ConfigError(f"{path}: `nodes` has no entry for this node, {config.raft_id}")
        return config

    def membership(self, genesis: Genesis, rows: bytes = b"") -> Membership:
        """Returns the membership in `rows`, filling in missing addresses from the settings.

        Args:
            genesis: The ledger's genesis.
            rows: The state's node table. Empty selects the genesis membership.

        Raises:
            ConfigError: A member's address is in neither the ledger nor the settings. Not raised on
                a node that joined later, since those members may have been removed by now.
        """
        found = Membership.from_rows(genesis, rows)
        missing = ", ".join(
            str(raft_id)
            for raft_id, member in found.members.items()
            if not member.peer_address and raft_id not in self.nodes
        )
        if missing and self.raft_id in Membership.from_genesis(genesis).members:
            raise ConfigError(
                f"{self.directory / CONFIG_FILE}: `nodes` has no entry for these nodes of the "
                f"ledger: {missing}"
            )
        return replace(
            found,
            members={each: self._fill_addresses(found.members[each]) for each in found.members},
        )

    def peer_addresses(self, member: Member) -> tuple[str, ...]:
        """Returns the addresses to try for a peer: from the ledger, then from the settings.

        The settings help when the ledger cannot be updated, for example because all addresses have
        changed at once. Trying both is safe, because keys identify nodes.
        """
        place = self.nodes.get(member.raft_id)
        addresses = (member.peer_address, place.peer if place else "")
        return tuple(dict.fromkeys(filter(None, addresses)))

    def client_address(self, member: Member, connected_to: str) -> str:
        """Returns a member's client address, given the peer address at which it was reached.

        Another node's entry overrides the ledger only if its peer address differs and works.
        Otherwise the entry may predate a move.
        """
        place = self.nodes.get(member.raft_id)
        if place is None:
            return member.client_address
        has_moved = place.peer == connected_to != member.peer_address
        is_own = member.raft_id == self.raft_id
        return place.client if has_moved or is_own else member.client_address

    def overrides_address(self, member: Member) -> bool:
        """Returns whether the settings give a member another address than the ledger does."""
        place = self.nodes.get(member.raft_id)
        recorded = (member.client_address, member.peer_address)
        return place is not None and (place.client, place.peer) != recorded

    def _fill_addresses(self, member: Member) -> Member:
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
        """Orders the sources by priority: arguments, environment, then the file."""
        del dotenv_settings, file_secret_settings
        return init_settings, env_settings, InitSettingsSource(settings_cls, cls._lines)


def _config_class(lines: dict[str, Any]) -> type[NodeConfig]:
    """Returns a `NodeConfig` subclass that uses `lines` as the file's settings."""

    class FileConfig(NodeConfig):
        _lines = lines

    return FileConfig
