"""The base class of the blocking and asyncio clients."""

from collections.abc import Sequence
from pathlib import Path
from typing import Self

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.building.draft import Draft
from tallystick.environment import MACHINE, Environment
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer
from tallystick.keys.signers import Signers
from tallystick.profile import find_key, find_profile, load_profile, members_path
from tallystick.texts.id_resolution import NamedIds
from tallystick.transport.node_pool import NodePool
from tallystick_ledger.errors import LedgerError, UnknownRulesError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.ids import NS_PER_S, LedgerId, PrincipalId, UnitId
from tallystick_ledger.limits import HASH_BYTES
from tallystick_ledger.records import Kind
from tallystick_ledger.signing.keys import SigningKey


class ClientCore:
    """The configuration and local operations shared by both clients."""

    def __init__(
        self,
        endpoints: Sequence[str],
        ledger: Genesis | bytes,
        *,
        tls: bytes | None,
        signer: Signer | SigningKey | None = None,
        read_key: Signer | SigningKey | None = None,
        valid_for_s: float = limits.DEFAULT_VALID_FOR_S,
        attempt_timeout_s: float = limits.DEFAULT_ATTEMPT_TIMEOUT_S,
        read_deadline_s: float = limits.DEFAULT_READ_DEADLINE_S,
        surroundings: Environment | None = None,
        address_book: Path | str | None = None,
        members: Path | str | None = None,
        batch_captures: bool = False,
        batch_holds: bool = False,
    ) -> None:
        """Creates a client without connecting to any node.

        Args:
            endpoints: The `host:port` client address of each node. List all nodes, so that the
                client can fail over.
            ledger: The genesis, its encoded bytes, or the 32-byte ledger ID.
            tls: PEM certificates of the CAs that sign the nodes' certificates. None disables TLS,
                which lets others on the network read and forge traffic.
            signer: The default signer. A bare key must be an operator's, and requires `ledger` to
                be the genesis. Omit it to only read, or to pass a signer to each call.
            read_key: The key that signs reads, such as a READ or AUDIT key. Defaults to `signer`.
            valid_for_s: The lifetime of new envelopes, in seconds. At most the genesis's
                `max_lifetime_ns`.
            attempt_timeout_s: Seconds to wait for a response before trying another node.
            read_deadline_s: The default timeout for reads, in seconds.
            surroundings: The clock and source of randomness. Defaults to the system's.
            address_book: The directory that contains `tallystick-book.json`, whose names can then
                be used in place of IDs.
            members: A file that caches the ledger's membership. Without it, each new client fetches
                the membership again.
            batch_captures: Whether concurrent captures and releases of one key share an envelope,
                which lets a payee serve more calls. Each call still gets its own result. As
                the payee's quota of envelopes fills, they wait up to 250 ms for each other.
            batch_holds: Whether concurrent holds of one key share an envelope, except those with an
                idempotency key, a destination or their own `valid_for_s`. A payer then learns its
                neighbors' hold IDs and result codes, and the amount of a neighbor whose account ID
                it knows. `OutcomeUnknown.envelope` contains the neighbors' records.

        Raises:
            ConfigurationError: An endpoint, the ledger or the signer is invalid.
        """
        genesis, ledger_id = _read_ledger(ledger)
        signers = Signers(ledger_id, genesis, signer, read_key)
        if genesis and valid_for_s * NS_PER_S > genesis.max_lifetime_ns:
            raise ConfigurationError(
                f"valid_for_s is {valid_for_s:g}, which exceeds this ledger's maximum envelope "
                "lifetime."
            )
        sharing = {Kind.CAPTURE: batch_captures, Kind.RESERVE: batch_holds}
        self._bind_connection(
            Connection(
                ledger_id,
                genesis,
                signers,
                NodePool(endpoints, tls),
                NamedIds(None if address_book is None else Path(address_book)),
                surroundings or MACHINE,
                valid_for_s=valid_for_s,
                attempt_timeout_s=attempt_timeout_s,
                read_deadline_s=read_deadline_s,
                members=None if members is None else Path(members),
                shared_kinds={kind for kind, is_on in sharing.items() if is_on},
            )
        )

    def _bind_connection(self, connection: Connection) -> Self:
        self._connection = connection
        return self

    @classmethod
    def from_profile(
        cls,
        profile: Path | str | None = None,
        *,
        key: Path | str | Signer | None = None,
        valid_for_s: float | None = None,
        attempt_timeout_s: float | None = None,
        read_deadline_s: float = limits.DEFAULT_READ_DEADLINE_S,
        surroundings: Environment | None = None,
        batch_captures: bool = False,
        batch_holds: bool = False,
    ) -> Self:
        """Creates a client from a profile file, a cluster directory or the environment.

        Args:
            profile: A `tallystick.toml` file, a directory that contains one, or a directory created
                by `tallystick cluster up`. None searches the default locations listed in
                `tallystick.profile`.
            key: Overrides the profile's `key` and `read_key`. A signer, a key file, or the name of
                a key in the `keys` directory next to the profile.
            valid_for_s: The lifetime of new envelopes, in seconds. Defaults to the profile's value.
            attempt_timeout_s: Seconds to wait for a response before trying another node. Defaults
                to the profile's value.
            read_deadline_s: The default timeout for reads, in seconds.
            surroundings: The clock and source of randomness. Defaults to the system's.
            batch_captures: Whether concurrent captures and releases of one key share an envelope.
            batch_holds: Whether concurrent holds do. See the constructor for what payers learn.

        Raises:
            ConfigurationError: The profile or a file that it refers to is missing or invalid.
        """
        settings, file = load_profile(profile), find_profile(profile)
        ledger = settings.read_genesis() or settings.read_ledger_id()
        if isinstance(key, Signer):
            signer: Signer | None = key
        else:
            signer = settings.read_signer(None if key is None else find_key(key, profile))
        return cls(
            settings.endpoints,
            ledger,
            tls=settings.trusted(),
            signer=signer,
            read_key=settings.load_read_key() if key is None else None,
            valid_for_s=settings.valid_for_s if valid_for_s is None else valid_for_s,
            attempt_timeout_s=attempt_timeout_s or settings.attempt_timeout_s,
            read_deadline_s=read_deadline_s,
            address_book=Path() if file is None else file.parent,
            members=members_path(file, ledger),
            surroundings=surroundings,
            batch_captures=batch_captures,
            batch_holds=batch_holds,
        )

    @property
    def ledger_id(self) -> LedgerId:
        return self._connection.ledger_id

    @property
    def genesis(self) -> Genesis | None:
        return self._connection.genesis

    @property
    def node_history(self) -> History:
        """The ledger's verified membership history, as far as the client knows it.

        Raises:
            ConfigurationError: The client was given only a ledger ID, not the genesis.
        """
        return self._connection.members.history

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The `host:port` addresses of all known nodes."""
        return self._connection.pool.addresses

    @property
    def configured_endpoints(self) -> tuple[str, ...]:
        """The addresses that the client was given, including those of former members."""
        return tuple(sorted(self._connection.pool.configured))

    @property
    def signer(self) -> Signer:
        """The client's default signer.

        Raises:
            ConfigurationError: The client has no signer.
        """
        return self._connection.signers.default

    @property
    def principal(self) -> PrincipalId:
        """The 16-byte principal ID of the client's default signer.

        Raises:
            ConfigurationError: The client has no signer.
        """
        return self.signer.principal

    def now_ns(self) -> int:
        """Returns the current time for new envelopes' timestamps, in Unix nanoseconds.

        This is the local clock, or ledger time if a majority of nodes report that it is ahead.
        """
        return self._connection.time_in(0)

    def read_amount(self, text: str) -> int:
        """Parses an amount such as `1.50 USD` and returns it in minor units.

        Raises:
            InvalidArgument: The text is malformed, or its unit is not in the address book.
        """
        return self._connection.ids.read_amount(text)

    def write_amount(self, amount: int, unit: UnitId | str) -> str:
        """Formats an amount in minor units as text, such as `1.50 USD`.

        Raises:
            InvalidArgument: The unit is not in the address book.
        """
        return self._connection.ids.write_amount(amount, unit)

    def draft(
        self, signer: Signer | SigningKey | None = None, valid_for_s: float | None = None
    ) -> Draft:
        """Returns an empty draft for building an envelope.

        Args:
            signer: Signs the envelope. Defaults to the client's signer.
            valid_for_s: The envelope's lifetime in seconds. Defaults to the client's setting.

        Raises:
            ConfigurationError: No signer is available.
        """
        draft = self._connection.draft(signer, valid_for_s)
        self._connection.signers.pin(draft.signer.key)
        return draft


def _read_ledger(ledger: Genesis | bytes) -> tuple[Genesis | None, LedgerId]:
    if isinstance(ledger, Genesis):
        return ledger, ledger.ledger_id
    if len(ledger) == HASH_BYTES:
        return None, LedgerId(ledger)
    try:
        genesis = Genesis.decode(ledger)
    except UnknownRulesError as error:
        raise ConfigurationError(f"Cannot use the genesis: {error}.") from error
    except LedgerError as error:
        raise ConfigurationError(f"Invalid genesis: {error}.") from error
    return genesis, genesis.ledger_id
