"""Chooses the keys that sign a client's envelopes and requests."""

from typing import TYPE_CHECKING

from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import LedgerId, PrincipalId, PublicKey, operator_principal
from tallystick_ledger.signing.keys import SigningKey

if TYPE_CHECKING:
    from collections.abc import Callable


class Signers:
    """The signers and keys that one client knows.

    Attributes:
        read_principal: The read key's owner, if known.
        choose: Returns the default signer instead of the client's own, if set.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        genesis: Genesis | None,
        signer: Signer | SigningKey | None,
        read_key: Signer | SigningKey | None,
    ) -> None:
        """Sets the client's own signer and read key; see `ClientCore`.

        Raises:
            ConfigurationError: The signer is a bare key that does not belong to an operator.
        """
        self._ledger_id = ledger_id
        self._operators = () if genesis is None else tuple(genesis.operators)
        self._principals: dict[PublicKey, PrincipalId] = {}
        self._keys: dict[PrincipalId, SigningKey] = {}
        self._by_public_key: dict[PublicKey, SigningKey] = {}
        self._read_key = read_key.key if isinstance(read_key, Signer) else read_key
        self.read_principal = read_key.principal if isinstance(read_key, Signer) else None
        self.choose: Callable[[], Signer] | None = None
        self._default = None if signer is None else self.get(signer)

    @property
    def default(self) -> Signer:
        """The default signer.

        Raises:
            ConfigurationError: There is no signer.
        """
        return self.own if self.choose is None else self.choose()

    @property
    def own(self) -> Signer:
        """The signer that the client was made with, or the successor of its key.

        Raises:
            ConfigurationError: There is none.
        """
        if self._default is None:
            raise ConfigurationError(
                "The client has no key to sign with.", advice="Pass a signer, or name a key file."
            )
        return self._default

    def get(self, signer: Signer | SigningKey | None) -> Signer:
        """Returns the signer of a call, and remembers the key's owner.

        Raises:
            ConfigurationError: There is none, or a bare key that does not belong to an operator.
        """
        if signer is None:
            return self.default
        if isinstance(signer, Signer):
            if signer.public_key not in self._principals:
                self._principals[signer.public_key] = signer.principal
            self._keys[signer.principal] = self._by_public_key[signer.public_key] = signer.key
            return signer
        principal = self.operator_of(signer.public_key)
        if principal is None:
            raise ConfigurationError(
                "The genesis does not say whose key this is.",
                advice="Pass Signer(key, principal).",
            )
        return self.get(Signer(signer, principal, "operator"))

    def operator_of(self, public_key: PublicKey) -> PrincipalId | None:
        """Returns the principal of an operator's key in the genesis; None for other keys."""
        if public_key not in self._operators:
            return None
        return operator_principal(self._ledger_id, self._operators.index(public_key))

    def replace(self, old: Signer, key: SigningKey) -> None:
        """Replaces the client's own key by another one, if `old` has that key."""
        if self._default is not None and old.public_key == self._default.public_key:
            self._default = self.get(Signer(key, old.principal, old.name))

    def principal_of(self, public_key: PublicKey) -> PrincipalId | None:
        """Returns the owner of a key that has signed here; None for others."""
        return self._principals.get(public_key)

    def key_of(self, public_key: PublicKey) -> SigningKey | None:
        """Returns a key that has signed here; None for others."""
        return self._by_public_key.get(public_key)

    def principal_to_read(self, signer: Signer | SigningKey | None) -> PrincipalId:
        """Returns the owner of the key that signs a read.

        Raises:
            ConfigurationError: The owner is not known.
        """
        if isinstance(signer, Signer):
            return signer.principal
        if signer is None and self._read_key is None and self._default is not None:
            return self._default.principal
        if signer is None and self.read_principal is not None:
            return self.read_principal
        raise ConfigurationError(
            "The owner of this key is not known.", advice="Name the principal, or pass a Signer."
        )

    def key_to_read(
        self, signer: Signer | SigningKey | None, principal: PrincipalId | None = None
    ) -> SigningKey:
        """Returns the key that signs a read.

        Args:
            signer: The signer that the caller passed.
            principal: The owner of the objects to read, if known.

        Raises:
            ConfigurationError: There is none.
        """
        if signer is not None:
            return signer.key if isinstance(signer, Signer) else signer
        key = self._read_key
        if key is None and principal is not None:
            key = self._keys.get(principal)
        if key is None and self._default is not None:
            key = self._default.key
        if key is None:
            raise ConfigurationError(
                "The client has no key to read with.",
                advice="Pass a signer or a read_key, or name a key file: reads are signed too.",
            )
        return key
