"""The common base of both clients: their construction, properties and drafts."""

from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar, Self

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.method_groups import Group, groups_of
from tallystick.building.draft import Draft
from tallystick.environment import MACHINE, Environment
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer
from tallystick.keys.signers import Signers
from tallystick.texts.named_ids import NamedIds
from tallystick.transport.nodes import NodePool
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.ids import LedgerId, PrincipalId, UnitId
from tallystick_ledger.limits import HASH_BYTES
from tallystick_ledger.signing.keys import SigningKey

_NS_PER_S = 1_000_000_000


class ClientCore:
    """A client of one ledger."""

    _groups: ClassVar[dict[str, Group[object]]] = {}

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
    ) -> None:
        """Opens nothing yet; connections are made when they are needed.

        Args:
            endpoints: `host:port` of the nodes' client ports. Name all nodes, so that the client
                survives the failure of some.
            ledger: The genesis, its bytes, or the ledger id (32 bytes).
            tls: PEM certificates of the authorities that sign the nodes' certificates; None for
                connections without TLS, which others on the network can read and forge.
            signer: The default signer. A bare key must be an operator's, and `ledger` the genesis.
                None for a client that only reads, or passes a signer to each call.
            read_key: Signs reads, such as a READ or AUDIT key; None for the signer's.
            valid_for_s: How long an envelope can be ordered after it was made; at most the genesis'
                `max_lifetime_ns`.
            attempt_timeout_s: After this time without an answer, the client asks another node.
            read_deadline_s: After this time, a read fails.
            surroundings: Clock and randomness; None for the machine's.
            address_book: The directory of a `tallystick-book.json`, whose names can then replace
                ids; None for a client that takes only ids.
            members: A file in which the client keeps who the nodes are, as they join and leave;
                None to learn that anew each time.

        Raises:
            ConfigurationError: An endpoint, the ledger or the signer is not valid.
        """
        genesis, ledger_id = _read_ledger(ledger)
        signers = Signers(ledger_id, genesis, signer, read_key)
        if genesis and valid_for_s * _NS_PER_S > genesis.max_lifetime_ns:
            raise ConfigurationError(
                f"valid_for_s is {valid_for_s:g}, longer than this ledger lets an envelope live."
            )
        self._share(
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
            )
        )

    def __init_subclass__(cls, **more: object) -> None:
        """Finds the groups of methods."""
        super().__init_subclass__(**more)
        cls._groups = cls._groups | groups_of(cls)

    def _share(self, connection: Connection) -> Self:
        """Makes this a client of the connection; returns itself."""
        self._connection = connection
        self._own = {name: each.make(connection) for name, each in self._groups.items()}
        for name, each in self._groups.items():
            if each.is_of(self):
                vars(self).setdefault(name, self._own[name])
        return self

    @classmethod
    def from_profile(
        cls,
        profile: Path | str | None = None,
        *,
        key: Path | str | Signer | None = None,
        attempt_timeout_s: float | None = None,
        read_deadline_s: float = limits.DEFAULT_READ_DEADLINE_S,
    ) -> Self:
        """Makes a client from a profile file, a cluster's directory, or the environment.

        Args:
            profile: A `tallystick.toml`, a directory that holds one or was made by
                `tallystick cluster up`, or None to look in the usual places; see
                `tallystick.profile`.
            key: Signs and reads, instead of the profile's key and read_key: a signer, a key file,
                or the name of one in the directory `keys` beside the profile.
            attempt_timeout_s: After this time without an answer, the client asks another node; None
                for the profile's value.
            read_deadline_s: After this time, a read fails.

        Raises:
            ConfigurationError: Something is missing or wrong.
        """
        from tallystick import profile as profiles  # noqa: PLC0415 - pydantic is slow

        settings, file = profiles.load_profile(profile), profiles.find_profile(profile)
        ledger = settings.read_genesis() or settings.read_ledger_id()
        if isinstance(key, Signer):
            signer: Signer | None = key
        else:
            signer = settings.read_signer(None if key is None else profiles.find_key(key, profile))
        return cls(
            settings.endpoints,
            ledger,
            tls=settings.trusted(),
            signer=signer,
            read_key=settings.load_read_key() if key is None else None,
            valid_for_s=settings.valid_for_s,
            attempt_timeout_s=attempt_timeout_s or settings.attempt_timeout_s,
            read_deadline_s=read_deadline_s,
            address_book=Path() if file is None else file.parent,
            members=profiles.members_path(file, ledger),
        )

    @property
    def ledger_id(self) -> LedgerId:
        """The ledger's id, 32 bytes."""
        return self._connection.ledger_id

    @property
    def genesis(self) -> Genesis | None:
        """The ledger's genesis; None if the client has only the ledger's id."""
        return self._connection.genesis

    @property
    def node_history(self) -> History:
        """Who the nodes were at each size of the log, as far as the client has heard.

        Raises:
            ConfigurationError: The client has only the ledger's id.
        """
        return self._connection.members.history

    @property
    def endpoints(self) -> tuple[str, ...]:
        """`host:port` of all known nodes."""
        return self._connection.pool.addresses

    @property
    def signer(self) -> Signer:
        """The default signer.

        Raises:
            ConfigurationError: There is none.
        """
        return self._connection.signers.own

    @property
    def principal(self) -> PrincipalId:
        """The default signer's principal, 16 bytes.

        Raises:
            ConfigurationError: There is no signer.
        """
        return self.signer.principal

    def now_ns(self) -> int:
        """Returns the time by which the client dates envelopes, in nanoseconds since 1970.

        This is the machine's clock, or the ledger's time if most nodes have said that it is ahead.
        """
        return self._connection.time_in(0)

    def read_amount(self, text: str) -> int:
        """Reads an amount such as `12.50 USD`; returns it in the unit's smallest step.

        Raises:
            InvalidArgument: It is not an amount, or of a unit that the address book does not know.
        """
        return self._connection.ids.read_amount(text)

    def write_amount(self, amount: int, unit: UnitId | str) -> str:
        """Writes an amount of a unit for people, such as `12.50 USD`.

        Raises:
            InvalidArgument: The address book does not know the unit.
        """
        return self._connection.ids.write_amount(amount, unit)

    def draft(
        self, signer: Signer | SigningKey | None = None, valid_for_s: float | None = None
    ) -> Draft:
        """Starts an envelope of several records.

        Args:
            signer: Signs the envelope; None for the client's signer.
            valid_for_s: How long it can be ordered; None for the client's default.

        Raises:
            ConfigurationError: There is no signer.
        """
        # By the class, because the connection's own attribute may be a subclass's method.
        return Connection.draft(self._connection, signer, valid_for_s)


def _read_ledger(ledger: Genesis | bytes) -> tuple[Genesis | None, LedgerId]:
    if isinstance(ledger, Genesis):
        return ledger, ledger.ledger_id
    if len(ledger) == HASH_BYTES:
        return None, LedgerId(ledger)
    try:
        genesis = Genesis.decode(ledger)
    except LedgerError as error:
        raise ConfigurationError(f"These bytes are no genesis: {error}.") from error
    return genesis, genesis.ledger_id
