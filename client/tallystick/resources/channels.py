"""Payment channels: `client.channels`.

    key = SigningKey(os.urandom(32))
    channel = await client.channels.open(mine, theirs, 100_000, key, add_key=True)   # the payer
    voucher = channel.voucher(1_250)          # for each request; costs one signature
    await shop.channels.redeem(voucher)       # the payee, periodically: only the latest voucher

A channel pays for any number of requests with two or three ledger records. Vouchers are signed and
verified offline (`tallystick.off_ledger.vouchers`). The payee can close a channel immediately. If
the payer closes it, the payee can redeem vouchers until the challenge period ends.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick.base.batches import send_batch
from tallystick.base.repeated_requests import first_result, has_ended, with_original
from tallystick.building.draft import Draft, build, require_amount
from tallystick.building.references import (
    Reference,
    ResolvedReference,
    resolve_reference,
)
from tallystick.errors import (
    AlreadyExists,
    InvalidArgument,
    OutcomeUnknown,
    RecordRefused,
    ReferenceUsed,
)
from tallystick.errors.refusals import record_refused
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.vouchers import NO_COMMITMENT, Voucher
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import Confirmed
from tallystick.results import Receipt, RecordResult
from tallystick_ledger.encoding import bulk
from tallystick_ledger.ids import NS_PER_S, AccountId, ChannelId, LedgerId, object_id
from tallystick_ledger.limits import MAX_RECORDS
from tallystick_ledger.records import Channel as ChannelRecord
from tallystick_ledger.records import ChannelClose, Key, KeyOperation, Scope, TopUp
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.state_rows import ChannelRow, ChannelStatus
from tallystick_proto.v1 import ledger_pb2

DEFAULT_CHALLENGE_S: Final = 3_600.0


@dataclass(frozen=True, slots=True)
class Channel:
    """The payer's handle to an open payment channel, used to sign vouchers.

    Attributes:
        id: The channel's 16-byte ID. Share it with the payee.
        ledger_id: The 32-byte ledger ID.
        key: The key that signs vouchers. Share its public key with the payee.
        payer_account: The account that funded the deposit.
        payee_account: The account that vouchers pay.
        deposit: The initial deposit in minor units, excluding top-ups.
        receipt: The receipt of the envelope that opened the channel.
    """

    id: ChannelId
    ledger_id: LedgerId
    key: SigningKey = field(repr=False)
    payer_account: AccountId
    payee_account: AccountId
    deposit: int
    receipt: Receipt

    def voucher(self, cumulative: int, commitment: bytes = NO_COMMITMENT) -> Voucher:
        """Signs a voucher for a cumulative total. Nothing is sent.

        Args:
            cumulative: The total paid so far, including earlier vouchers.
            commitment: 24 bytes that bind the voucher to a purpose. See
                `tallystick.off_ledger.vouchers.commitment_to`.

        Raises:
            InvalidArgument: A value is invalid.
        """
        return Voucher.sign(self.key, self.ledger_id, self.id, cumulative, commitment)


@dataclass(frozen=True, slots=True)
class Redeemed:
    """The result of redeeming one voucher in a batch.

    Attributes:
        voucher: The voucher that was submitted.
        receipt: The receipt of its envelope.
        index: The index of its record in the envelope.
    """

    voucher: Voucher
    receipt: Receipt
    index: int

    @property
    def result(self) -> RecordResult:
        """The result of the voucher's record."""
        return self.receipt[self.index]

    @property
    def ok(self) -> bool:
        """Whether the voucher has been paid, by this or an earlier redemption, as far as the
        channel's deposit allows.
        """
        return self.result.ok

    @property
    def error(self) -> RecordRefused | None:
        """The error if the voucher was rejected, or else None."""
        result = self.result
        if result.ok:
            return None
        return record_refused(result.code, self.index, result.detail, self.receipt)


class Channels(Resource):
    """Opens, funds, redeems and closes payment channels."""

    async def open(
        self,
        payer_account: AccountId | str,
        payee_account: AccountId | str,
        deposit: int,
        key: SigningKey,
        *,
        add_key: bool = False,
        challenge_s: float = DEFAULT_CHALLENGE_S,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Channel:
        """Opens a payment channel and reserves its deposit, as the payer.

        Args:
            payer_account: The signer's account that funds the deposit.
            payee_account: The account that vouchers pay.
            deposit: The most that vouchers can pay, in minor units.
            key: The key that signs vouchers: a dedicated key of the payer with scope CHANNEL.
            add_key: Whether to register `key` in the same envelope. Requires an OWNER key.
            challenge_s: How many seconds the payee has to redeem after the payer closes. At least
                1.
            reference: Your own ID for the channel: a string, or an integer below 2**128.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first channel while it is open.
            signer: The payer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: An account does not exist, or `payer_account` is not the signer's.
            AccountRefused: An account is frozen, closed, in a different unit, or an issuance
                account.
            KeyNotFound: `key` is not a CHANNEL key of the payer.
            AlreadyExists: `add_key` is set, but the key is already registered.
            InvalidRecord: The challenge period exceeds the ledger's maximum.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            CapExceeded: The payer has too many open holds and channels, or too many keys.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
            OutcomeUnknown: The channel may have been opened. Get its ID with `id_in`.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        payer_account = self._ids.account(payer_account)
        payee_account = self._ids.account(payee_account)
        principal = self._connection.signers.get(signer).principal
        record = build(
            ChannelRecord,
            payer_account,
            payee_account,
            require_amount(deposit),
            int(challenge_s * NS_PER_S),
            key.public_key,
            resolved.number,
            resolved.is_key,
        )

        def fill(draft: Draft) -> ChannelId:
            if add_key:
                proof = prove_possession(key, self._connection.ledger_id, principal)
                fields = key.public_key, principal, Scope.CHANNEL, proof
                draft.add(build(Key, KeyOperation.ADD, *fields))
            return ChannelId(draft.add_creating(record))

        try:
            channel, receipt = await self._connection.make(fill, signer, deadline_s, atomic=add_key)
        except AlreadyExists as error:
            if not resolved.is_key:
                raise
            channel, receipt = await self._first_channel(
                error, record, resolved, signer, deadline_s
            )
        return Channel(
            channel,
            self._connection.ledger_id,
            key,
            payer_account,
            payee_account,
            require_amount(deposit),
            receipt,
        )

    async def _first_channel(
        self,
        error: RecordRefused,
        record: ChannelRecord,
        key: ResolvedReference,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> tuple[ChannelId, Receipt]:
        """Returns the open channel of the same earlier request, or raises."""
        payer = self._connection.signers.get(signer)
        if not isinstance(error, ReferenceUsed):  # with `add_key`, a repeat fails at the KEY record
            finder = self._connection.key_finder(payer.principal, payer, deadline_s)
            error = await with_original(error, record, finder)
        if not isinstance(error, ReferenceUsed):
            raise error
        first = first_result(error, key)
        (row,) = await Confirmed(self._connection).rows(
            ChannelRow, [first.id], signer=payer, deadline_s=deadline_s
        )
        if row is None or row.status is not ChannelStatus.OPEN:
            raise has_ended(error, "channel")
        if row.key != record.key:
            error.advice = f"Channel {first.id.hex()} is open, but pass its own voucher key."
            raise error
        return ChannelId(first.id), first.receipt

    async def top_up(
        self,
        channel: ChannelId | str,
        amount: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Adds funds to a channel's deposit, as the payer.

        Args:
            channel: The channel's ID.
            amount: The amount to add, in minor units.
            signer: The payer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            ChannelNotFound: The channel is not the signer's, or was closed some time ago.
            WrongSide: The signer is the payee.
            ChannelEnded, ChannelClosing: The channel is closed or closing.
            AccountRefused: One of the accounts is frozen or closed.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        record = build(TopUp, self._ids.plain(ChannelId, channel), require_amount(amount))
        return await self._connection.send(record, signer, deadline_s)

    async def redeem(
        self, voucher: Voucher, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Receipt:
        """Redeems a voucher as the payee, who receives the voucher's total minus what was already
        redeemed.

        A voucher that exceeds the deposit is paid up to the deposit, and can be redeemed again
        after a top-up. Redeeming the same voucher twice pays only once.

        Args:
            voucher: The channel's latest voucher.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: The voucher is for another ledger.
            ChannelNotFound: The channel is not the signer's, or was closed some time ago.
            WrongSide: The signer is the payer.
            ChannelEnded: The channel is closed.
            VoucherLowered: A voucher with a higher total was already redeemed.
            BadVoucher: The channel's key did not sign the voucher.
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
        """Redeems the highest voucher of each channel, in envelopes of up to 8,190 records.

        Call `verify` on every voucher first, because a forged one with a high total would displace
        the valid ones. A rejected voucher does not raise: check each `Redeemed`.

        Args:
            vouchers: Vouchers for any number of channels that pay the signer.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Returns:
            One result per channel, in order of first appearance.

        Raises:
            InvalidArgument: A voucher is for another ledger. Nothing was sent.
            BatchInterrupted: Some vouchers may have been redeemed. The call is safe to repeat.
        """
        last: dict[ChannelId, Voucher] = {}
        for voucher in vouchers:
            self._require_of_ledger(voucher)
            known = last.get(voucher.channel)
            if known is None or voucher.cumulative > known.cumulative:
                last[voucher.channel] = voucher
        wanted = list(last.values())
        envelopes = [
            build(_encode_vouchers, wanted[start : start + MAX_RECORDS])
            for start in range(0, len(wanted), MAX_RECORDS)
        ]
        receipts = await send_batch(self._connection, envelopes, signer, deadline_s)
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

        If the payee signs, the channel closes immediately. If the payer signs, it closes after the
        challenge period, during which the payee can still redeem.

        Raises:
            ChannelNotFound: The channel is not the signer's, or was closed some time ago.
            ChannelEnded: The channel is already closed.
            ChannelClosing: The payer is already closing the channel.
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
        """Retrieves channels in order, with None for any that is not visible.

        Available to the payer and the payee. Closed channels are eventually pruned. See
        `accounts.get_many` for arguments and errors.

        Before serving, a payee should check the channel's key, payee account, remaining deposit and
        challenge period.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        ids = [self._ids.plain(ChannelId, channel) for channel in channels]
        asking = self._connection.read_context(signer, deadline_s)
        return await self._connection.reader.channels(ids, options, *asking)

    def _require_of_ledger(self, voucher: Voucher) -> None:
        if voucher.ledger_id != self._connection.ledger_id:
            raise InvalidArgument("The voucher is for another ledger.")


def id_in(error: OutcomeUnknown, ledger_id: LedgerId, *, add_key: bool) -> ChannelId:
    """Returns the ID of the channel that an envelope would open, for use when the envelope's
    outcome is unknown.

    Args:
        error: The error from `channels.open`. Use `client.resolve(error)` to check whether the
            channel exists.
        ledger_id: The client's ledger ID.
        add_key: The value that was passed to `channels.open`.
    """
    return ChannelId(object_id(ledger_id, error.principal, error.envelope_id, int(add_key)))


def _encode_vouchers(vouchers: list[Voucher]) -> bytes:
    return bulk.vouchers(
        b"".join(voucher.channel for voucher in vouchers),
        [voucher.cumulative for voucher in vouchers],
        b"".join(voucher.commitment for voucher in vouchers),
        b"".join(voucher.signature for voucher in vouchers),
    )
