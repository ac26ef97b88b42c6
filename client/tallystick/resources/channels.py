"""`client.channels`: deposits money for vouchers, which are signed without the ledger.

    key = SigningKey(os.urandom(32))
    channel = await client.channels.open(mine, theirs, 100_000, key, add_key=True)   # the payer
    voucher = channel.voucher(1_250)          # for each request; costs one signature
    await shop.channels.redeem(voucher)       # the payee, now and then: only the latest voucher

A channel pays for any number of requests with two or three records.
`tallystick.off_ledger.vouchers` makes and checks vouchers. The payee can close a channel at once.
If the payer closes it, the payee can still redeem vouchers until the challenge period is over.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick.building.draft import Draft, build, require_amount
from tallystick.building.references import reference_number, resolve_idempotency_key
from tallystick.errors import InvalidArgument, OutcomeUnknown, RecordRefused
from tallystick.errors.refusals import record_refused
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.vouchers import NO_COMMITMENT, Voucher
from tallystick.resources.base import Resource
from tallystick.results import Receipt, RecordResult
from tallystick_ledger.encoding import bulk
from tallystick_ledger.ids import AccountId, ChannelId, LedgerId, object_id
from tallystick_ledger.limits import MAX_RECORDS
from tallystick_ledger.records import Channel as ChannelRecord
from tallystick_ledger.records import ChannelClose, Key, KeyOperation, Scope, TopUp
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.state_rows import ChannelRow
from tallystick_proto.v1 import ledger_pb2

DEFAULT_CHALLENGE_S: Final = 3_600.0
_NS_PER_S: Final = 1_000_000_000


@dataclass(frozen=True, slots=True)
class Channel:
    """A channel that this process has opened, and can sign vouchers for.

    Attributes:
        id: 16 bytes; the payee needs to know it.
        ledger_id: The ledger that it is on, 32 bytes.
        key: Signs the vouchers; the payee needs to know its public half.
        payer_account: The account that made the deposit.
        payee_account: The account that vouchers pay.
        deposit: The first deposit, without top-ups, in the unit's smallest step.
        receipt: The receipt of the envelope that opened it.
    """

    id: ChannelId
    ledger_id: LedgerId
    key: SigningKey = field(repr=False)
    payer_account: AccountId
    payee_account: AccountId
    deposit: int
    receipt: Receipt

    def voucher(self, cumulative: int, commitment: bytes = NO_COMMITMENT) -> Voucher:
        """Signs a voucher, without asking the ledger.

        Args:
            cumulative: The total that the channel pays *so far*, with earlier vouchers.
            commitment: 24 bytes for its purpose; see
                `tallystick.off_ledger.vouchers.commitment_to`.

        Raises:
            InvalidArgument: A value is not valid.
        """
        return Voucher.sign(self.key, self.ledger_id, self.id, cumulative, commitment)


@dataclass(frozen=True, slots=True)
class Redeemed:
    """The outcome of one voucher of many.

    Attributes:
        voucher: The voucher.
        receipt: The receipt of its envelope.
        index: The index of its record in the envelope.
    """

    voucher: Voucher
    receipt: Receipt
    index: int

    @property
    def result(self) -> RecordResult:
        """The record's result."""
        return self.receipt[self.index]

    @property
    def ok(self) -> bool:
        """Whether it was paid: now or before, and up to the deposit."""
        return self.result.ok

    @property
    def error(self) -> RecordRefused | None:
        """The error that `redeem` would raise for it; None if it was paid."""
        result = self.result
        if result.ok:
            return None
        return record_refused(result.code, self.index, result.detail, self.receipt)


class Channels(Resource):
    """Opens channels for the payer, and redeems vouchers for the payee."""

    async def open(
        self,
        payer_account: AccountId | str,
        payee_account: AccountId | str,
        deposit: int,
        key: SigningKey,
        *,
        add_key: bool = False,
        challenge_s: float = DEFAULT_CHALLENGE_S,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Channel:
        """Opens a channel with a deposit for vouchers. Signed by the payer.

        Args:
            payer_account: The account that pays, of the signer's principal.
            payee_account: The account that vouchers pay.
            deposit: The most that vouchers can pay, in the unit's smallest step.
            key: Signs the vouchers: a key of the payer with scope CHANNEL, used for nothing else.
            add_key: Whether to register the key in the same envelope; needs an OWNER key.
            challenge_s: How long the payee can still redeem after the payer closes; at least 1.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            signer: The payer.
            deadline_s: When to give up.

        Raises:
            AccountNotFound: One of the accounts does not exist, or the first is not the signer's.
            AccountRefused: One is frozen, closed, of another unit, or a unit's issuance account.
            KeyNotFound: The payer has no such key of scope CHANNEL.
            AlreadyExists: `add_key`, and the key is already registered.
            InvalidRecord: The challenge period is longer than this ledger allows.
            InsufficientFunds: The balance is too low, even counting what is on hold.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            CapExceeded: The payer has too many open holds and channels, or keys.
            ReferenceUsed: The idempotency key was used before.
            OutcomeUnknown: The deposit may have been made; `id_in` returns the channel's id.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        payer_account = self._ids.account(payer_account)
        payee_account = self._ids.account(payee_account)
        principal = self._connection.signers.get(signer).principal
        record = build(
            ChannelRecord,
            payer_account,
            payee_account,
            require_amount(deposit),
            int(challenge_s * _NS_PER_S),
            key.public_key,
            reference_number(reference),
            unique,
        )

        def fill(draft: Draft) -> ChannelId:
            if add_key:
                proof = prove_possession(key, self._connection.ledger_id, principal)
                fields = key.public_key, principal, Scope.CHANNEL, proof
                draft.add(build(Key, KeyOperation.ADD, *fields))
            return ChannelId(draft.add_creating(record))

        channel, receipt = await self._connection.make(fill, signer, deadline_s, atomic=add_key)
        return Channel(
            channel,
            self._connection.ledger_id,
            key,
            payer_account,
            payee_account,
            deposit,
            receipt,
        )

    async def top_up(
        self,
        channel: ChannelId | str,
        amount: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Adds to a channel's deposit. Signed by the payer.

        Args:
            channel: Its id.
            amount: How much to add, in the unit's smallest step.
            signer: The payer.
            deadline_s: When to give up.

        Raises:
            ChannelNotFound: The signer has no such channel, or it was closed some time ago.
            WrongSide: The signer is the payee.
            ChannelEnded, ChannelClosing: The channel is closed, or about to close.
            AccountRefused: One of the accounts is frozen or closed.
            InsufficientFunds: The balance is too low, even counting what is on hold.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        record = build(TopUp, self._ids.plain(ChannelId, channel), require_amount(amount))
        return await self._connection.send(record, signer, deadline_s)

    async def redeem(
        self, voucher: Voucher, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Receipt:
        """Redeems a voucher: pays its total, less what was paid before. Signed by the payee.

        A voucher above the deposit is paid up to the deposit. After a top-up, redeem it again for
        the rest. A voucher that is redeemed twice is paid once.

        Args:
            voucher: The latest one of its channel.
            signer: The payee.
            deadline_s: When to give up.

        Raises:
            InvalidArgument: The voucher is for another ledger.
            ChannelNotFound: The signer has no such channel, or it was closed some time ago.
            WrongSide: The signer is the payer.
            ChannelEnded: The channel is closed.
            VoucherLowered: A voucher with a higher total was already redeemed.
            BadVoucher: The channel's key did not sign it.
            ChannelExhausted: The deposit is used up.
            AccountRefused: The payee's account is frozen or closed.
        """
        self._require_of_ledger(voucher)
        return await self._connection.send(voucher.record, signer, deadline_s)

    async def redeem_many(
        self,
        vouchers: Iterable[Voucher],
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> list[Redeemed]:
        """Redeems the latest voucher of each channel, in envelopes of up to 8,190.

        Of several vouchers for one channel, only the one with the highest total is sent: it pays
        for all of them. Call `verify` on each first, because a forged one would hide the others. A
        refused voucher does not raise: see each `Redeemed`.

        Args:
            vouchers: For any number of channels that pay accounts of the signer.
            signer: The payee.
            deadline_s: When to give up.

        Returns:
            One for each channel, in the order in which the channels first appear.

        Raises:
            InvalidArgument: A voucher is for another ledger; nothing was sent.
        """
        last: dict[ChannelId, Voucher] = {}
        for voucher in vouchers:
            self._require_of_ledger(voucher)
            known = last.get(voucher.channel)
            if known is None or voucher.cumulative > known.cumulative:
                last[voucher.channel] = voucher
        wanted = list(last.values())

        def fill(draft: Draft, part: slice) -> None:
            draft.add_encoded(_records(wanted[part]))

        receipts = await self._connection.send_many(len(wanted), fill, signer, deadline_s)
        return [
            Redeemed(voucher, receipts[number // MAX_RECORDS], number % MAX_RECORDS)
            for number, voucher in enumerate(wanted)
        ]

    async def close(
        self,
        channel: ChannelId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Closes a channel and returns the rest of the deposit to the payer.

        Signed by the payee, this takes effect at once. Signed by the payer, it takes effect when
        the challenge period is over; until then the payee can still redeem.

        Raises:
            ChannelNotFound: The signer has no such channel, or it was closed some time ago.
            ChannelEnded: The channel is already closed.
            ChannelClosing: The payer is already closing it.
        """
        channel = self._ids.plain(ChannelId, channel)
        return await self._connection.send(build(ChannelClose, channel), signer, deadline_s)

    async def get(
        self,
        channels: Sequence[ChannelId | str],
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[ChannelRow | None]:
        """Reads channels of the payer or payee. The ledger forgets closed ones after a while.

        Arguments and errors: as `accounts.get_many`.

        A payee should check the row before it serves: the channel's key, the account that it pays,
        the rest of the deposit, and the challenge period.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        ids = [self._ids.plain(ChannelId, channel) for channel in channels]
        asking = self._connection.asking(signer, deadline_s)
        return await self._connection.reader.channels(ids, options, *asking)

    def _require_of_ledger(self, voucher: Voucher) -> None:
        if voucher.ledger_id != self._connection.ledger_id:
            raise InvalidArgument("The voucher is for another ledger.")


def id_in(error: OutcomeUnknown, ledger_id: LedgerId, *, add_key: bool) -> ChannelId:
    """Returns the id of the channel whose opening has an unknown outcome.

    Args:
        error: What `channels.open` raised; `client.resolve(error)` says whether there is a channel.
        ledger_id: The client's ledger.
        add_key: As `channels.open` was called.
    """
    return ChannelId(object_id(ledger_id, error.principal, error.envelope_id, int(add_key)))


def _records(vouchers: list[Voucher]) -> bytes:
    return bulk.vouchers(
        b"".join(voucher.channel for voucher in vouchers),
        [voucher.cumulative for voucher in vouchers],
        b"".join(voucher.commitment for voucher in vouchers),
        b"".join(voucher.signature for voucher in vouchers),
    )
