"""Chooses the key that signs each envelope or read request."""

import time
from collections import OrderedDict
from weakref import WeakKeyDictionary, WeakValueDictionary

from tallystick import limits
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import LedgerId, PrincipalId, PublicKey, operator_principal
from tallystick_ledger.signing.keys import SigningKey


class Signers:
    """A client's default signer, read key and other known keys.

    A key is known while it is among the most recently used, or while the program or a pending
    envelope still refers to it. A sealed envelope refers to no key, so its key is pinned.

    Attributes:
        read_principal: The read key's principal, if known.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        genesis: Genesis | None,
        signer: Signer | SigningKey | None,
        read_key: Signer | SigningKey | None,
    ) -> None:
        """Sets the default signer and the read key. See `ClientCore`.

        Raises:
            ConfigurationError: The signer is a bare key that is not an operator's.
        """
        self._ledger_id = ledger_id
        self._operators = () if genesis is None else tuple(genesis.operators)
        self._principals: WeakKeyDictionary[SigningKey, PrincipalId] = WeakKeyDictionary()
        self._keys: WeakValueDictionary[PrincipalId, SigningKey] = WeakValueDictionary()
        self._by_public_key: WeakValueDictionary[PublicKey, SigningKey] = WeakValueDictionary()
        self._recent: OrderedDict[PublicKey, SigningKey] = OrderedDict()
        self._pinned: dict[PublicKey, tuple[SigningKey, float]] = {}
        self._unpin_at = 0.0
        self._latest: Signer | None = None
        self._read_key = read_key.key if isinstance(read_key, Signer) else read_key
        self.read_principal = read_key.principal if isinstance(read_key, Signer) else None
        self._default = None if signer is None else self.get(signer)

    @property
    def default(self) -> Signer:
        """The client's configured signer, updated after a key rotation.

        Raises:
            ConfigurationError: The client has no signer.
        """
        if self._default is None:
            raise ConfigurationError(
                "The client has no signing key.", advice="Pass a signer, or specify a key file."
            )
        return self._default

    def get(self, signer: Signer | SigningKey | None) -> Signer:
        """Resolves a `signer` argument to a `Signer`, and remembers its key.

        Raises:
            ConfigurationError: No signer is available, or a bare key is not an operator's.
        """
        if signer is None:
            return self.default
        if isinstance(signer, Signer):
            if signer is not self._latest:
                self._remember(signer.key, signer.principal)
                self._latest = signer
            return signer
        principal = self.operator_of(signer.public_key)
        if principal is None:
            raise ConfigurationError(
                "The key's principal is unknown. It can be inferred only for operator keys in the "
                "genesis.",
                advice="Pass Signer(key, principal).",
            )
        return self.get(Signer(signer, principal, "operator"))

    def _remember(self, key: SigningKey, principal: PrincipalId) -> None:
        public_key = key.public_key
        if self._keys.get(principal) is not key:
            self._principals[key] = self.principal_of(public_key) or principal
            self._keys[principal] = self._by_public_key[public_key] = key
        self._recent.pop(public_key, None)  # unlike `move_to_end`, this is safe among threads
        self._recent[public_key] = key
        if len(self._recent) > limits.MAX_RECENT_KEYS:
            self._recent.popitem(last=False)

    def pin(self, key: SigningKey) -> None:
        """Keeps a key for as long as the outcome of an envelope that it seals now can be open."""
        now = time.monotonic()
        self._pinned[key.public_key] = key, now + limits.PINNED_KEY_S
        if now >= self._unpin_at:
            self._unpin_at = now + limits.PINNED_KEY_S
            for public_key, (_, until) in self._pinned.copy().items():
                if until < now:
                    self._pinned.pop(public_key, None)

    def recall(self, key: SigningKey, principal: PrincipalId) -> None:
        """Remembers a pending envelope's key, if a later key has replaced it and is forgotten."""
        self._principals.setdefault(key, principal)
        self._keys.setdefault(principal, key)
        self._by_public_key.setdefault(key.public_key, key)

    def operator_of(self, public_key: PublicKey) -> PrincipalId | None:
        """Returns the principal of a key that the genesis lists as an operator's, or None for other
        keys.
        """
        if public_key not in self._operators:
            return None
        return operator_principal(self._ledger_id, self._operators.index(public_key))

    def replace(self, old: Signer, key: SigningKey) -> None:
        """Switches the default signer to `key` if the default signer currently has the same key as
        `old`.
        """
        if self._default is not None and old.public_key == self._default.public_key:
            self._default = self.get(Signer(key, old.principal, old.name))

    def switch_to(self, signer: Signer) -> None:
        """Makes `signer` sign all envelopes and reads from now on."""
        self._default, self._read_key, self.read_principal = self.get(signer), None, None

    def principal_of(self, public_key: PublicKey) -> PrincipalId | None:
        key = self.key_of(public_key)
        return None if key is None else self._principals.get(key)

    def key_of(self, public_key: PublicKey) -> SigningKey | None:
        pinned = self._pinned.get(public_key)
        return pinned[0] if pinned else self._by_public_key.get(public_key)

    def principal_to_read(self, signer: Signer | SigningKey | None) -> PrincipalId:
        """Returns the principal of the key that signs a read request.

        Raises:
            ConfigurationError: The key's principal is unknown.
        """
        if isinstance(signer, Signer):
            return signer.principal
        if signer is None and self._read_key is None and self._default is not None:
            return self._default.principal
        if signer is None and self.read_principal is not None:
            return self.read_principal
        raise ConfigurationError(
            "The key's principal is unknown.", advice="Specify the principal, or pass a Signer."
        )

    def key_to_read(
        self, signer: Signer | SigningKey | None, principal: PrincipalId | None = None
    ) -> SigningKey:
        """Returns the key that signs a read request. `principal` owns the objects to read.

        Raises:
            ConfigurationError: No key is available.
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
                "The client has no key for signing read requests.",
                advice="Pass a signer or a read_key, or specify a key file.",
            )
        return key

    def keys_to_look_up(
        self,
        signer: Signer | SigningKey | None,
        principal: PrincipalId | None,
        own: SigningKey | None = None,
    ) -> list[SigningKey]:
        """Returns the keys to try in turn for reading an envelope that `own` has signed.

        The principal's last used key is not enough: it may be revoked, or unable to read.

        Raises:
            ConfigurationError: No key is available.
        """
        if signer is not None:
            return [self.key_to_read(signer)]
        default = self._default
        same = default.key if default is not None and default.principal == principal else None
        last = None if principal is None else self._keys.get(principal)
        keys = (self._read_key, own, same, last)
        distinct = {key.public_key: key for key in keys if key is not None}
        return [*distinct.values()] or [self.key_to_read(None)]
