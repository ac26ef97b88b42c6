"""The ledger's complete state in the executable specification.

The state is derived entirely from the log. It has one `Table` of frozen rows for each table in
format.md section 10, plus the next block's sequence number and minimum timestamp.

The tables maintain these secondary indexes:

| table | group (for quotas) | secondary key |
|---|---|---|
| principals | type | |
| keys | principal | |
| names | owner | owner, name kind, hash of the text |
| units | | symbol |
| accounts | owner | |
| holds | owner of the payer's account, while open | |
| live_ids | | principal, envelope id |
| references | principal | principal, group, reference |
| channels | owner of the payer's account, until closed | |
| cards | owner | |
| price_lines | card | |
| terms | | |
| quotes | beneficiary | |
| corrections | owner of the payee's account | |
| disputes | owner of the payer's account | |
| mandates | owner of the payer's account | |
| grants | grantee, while open | |
| shares | | |
| limits | the principal that is limited | |
| lines | rotation chain | |
| marks | hold or channel | |
| zones | | |
| lists | owner | |
| relations | registrar | |
| deferred_units | | |
| members | unit of the account | |
| admissions | | |
| windows | unit | |
| pairs | unit, window | |
| claims | owner of the payer's account | |
| recoveries | | the new OWNER key |
| exchanges | maker | |
| orders | first signer | hash of the record |
| quote_keys | | |
| forgotten_keys | | |
| reference_window | | |
| nodes | role | the node's principal |
| quorum | | |
| authorities | | |
| mandated_holds | | |
| destinations | | |
| unit_controls | | |
| consents | successor | |

Schedules also order rows by the time at which they expire, close or can be pruned. See
`State._make_schedules`.
"""

from typing import Self

from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    CardId,
    ChannelId,
    ClaimId,
    GrantId,
    HoldId,
    LineId,
    ListId,
    MandateId,
    NameId,
    PrincipalId,
    PublicKey,
    QuoteId,
    SequenceNumber,
    TimestampNs,
    UnitId,
    ZoneId,
    node_principal,
    operator_principal,
)
from tallystick_ledger.limits import DRAFT_LIFETIME_NS, ID_BYTES
from tallystick_ledger.proofs.merkle import Frontier
from tallystick_ledger.records import LimitTarget, PrincipalType, Scope
from tallystick_ledger.rules import THIRD, Rules
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.tables import Journal, Schedule, Table
from tallystick_ledger.state_rows import (
    AccountRow,
    AdmissionRow,
    AuthorityRow,
    CardRow,
    ChangeOverRow,
    ChannelRow,
    ClaimRow,
    ConsentRow,
    CorrectionRow,
    DeferredUnitRow,
    DestinationRow,
    DisputeRow,
    ExchangeRow,
    ForgottenKeyRow,
    GrantRow,
    HoldRow,
    KeyRow,
    KeyStatus,
    LimitKey,
    LimitRow,
    LineRow,
    ListRow,
    LiveIdRow,
    MandatedHoldRow,
    MandateRow,
    MarkRow,
    MemberRow,
    NameRow,
    NodeRow,
    OrderRow,
    PairRow,
    PriceLineRow,
    PrincipalRow,
    QuorumRow,
    QuoteKeyRow,
    QuoteRow,
    RecoveryRow,
    ReferenceRow,
    ReferenceWindowRow,
    RelationRow,
    RulesRow,
    SharesRow,
    TermsRow,
    UnitControlRow,
    UnitRow,
    WindowRow,
    ZoneRow,
)

_GENESIS = SequenceNumber(0)
PairKey = tuple[UnitId, int, AccountId, AccountId]


class State:
    """The tables and counters that make up the ledger's state.

    `apply_block` modifies it in place, one block at a time.

    Attributes:
        genesis: The ledger's immutable initial configuration.
        ledger_id: The hash of the genesis.
        next_sequence_number: The sequence number of the next block's first record.
        min_timestamp_ns: The earliest allowed timestamp of the next block.
        log: The log's Merkle tree, with one leaf per envelope.
        rules: The rules for the next block, unless it upgrades them.
        change_over: The version in block headers and when it started, if newer than the genesis.
        third_version: When rules version 3 took effect, if the ledger started with an older one.
        journal: The undo log for ATOMIC envelopes.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.genesis = genesis
        self.ledger_id = genesis.ledger_id
        self.next_sequence_number = SequenceNumber(1)
        self.min_timestamp_ns = TimestampNs(0)
        self.log = Frontier()
        self.rules = Rules.of(genesis.rules_version)
        self.change_over: RulesRow | None = None
        self.third_version: ChangeOverRow | None = None
        # Work done in the current block, per principal. Not part of the replicated state.
        self.netted: dict[PrincipalId, int] = {}  # members and disputes scanned, per issuer
        self.key_searches: dict[PrincipalId, int] = {}  # searches for a key to evict
        self.journal = Journal()
        self.principals: Table[PrincipalId, PrincipalRow] = Table(
            self.journal, member_of=lambda row: row.principal_type
        )
        self.keys: Table[PublicKey, KeyRow] = Table(
            self.journal, member_of=lambda row: row.principal
        )
        self.names: Table[NameId, NameRow] = Table(
            self.journal,
            member_of=lambda row: row.owner,
            alias_of=lambda row: (row.owner, row.name_kind, row.text_hash),
        )
        self.units: Table[UnitId, UnitRow] = Table(self.journal, alias_of=lambda row: row.symbol)
        self.accounts: Table[AccountId, AccountRow] = Table(
            self.journal, member_of=lambda row: row.owner
        )
        self.holds: Table[HoldId, HoldRow] = Table(self.journal, member_of=self._payer_while_open)
        self.live_ids: Table[SequenceNumber, LiveIdRow] = Table(
            self.journal, alias_of=lambda row: (row.principal, row.envelope_id)
        )
        self.references: Table[SequenceNumber, ReferenceRow] = Table(
            self.journal,
            member_of=lambda row: row.principal,
            alias_of=lambda row: (row.principal, row.group, row.reference),
        )
        self.channels: Table[ChannelId, ChannelRow] = Table(
            self.journal, member_of=self._payer_while_open
        )
        self.cards: Table[CardId, CardRow] = Table(self.journal, member_of=lambda row: row.owner)
        self.price_lines: Table[LineId, PriceLineRow] = Table(
            self.journal, member_of=lambda row: row.card
        )
        self.terms: Table[HoldId, TermsRow] = Table(self.journal)
        self.quotes: Table[QuoteId, QuoteRow] = Table(
            self.journal, member_of=lambda row: row.beneficiary
        )
        self.corrections: Table[SequenceNumber, CorrectionRow] = Table(
            self.journal, member_of=lambda row: self.accounts[row.payee_account].owner
        )
        self.disputes: Table[SequenceNumber, DisputeRow] = Table(
            self.journal, member_of=self._payer
        )
        self.mandates: Table[MandateId, MandateRow] = Table(self.journal, member_of=self._payer)
        self._make_grant_tables()
        self._make_limit_tables()
        self.deferred_units: Table[UnitId, DeferredUnitRow] = Table(self.journal)
        self.members: Table[AccountId, MemberRow] = Table(
            self.journal, member_of=lambda row: self.accounts[row.account].unit
        )
        self.admissions: Table[AccountId, AdmissionRow] = Table(self.journal)
        self.windows: Table[tuple[UnitId, int], WindowRow] = Table(
            self.journal, member_of=lambda row: row.unit
        )
        self.pairs: Table[PairKey, PairRow] = Table(
            self.journal, member_of=lambda row: (row.unit, row.window)
        )
        self._make_late_tables()
        self._make_schedules()

    def _make_schedules(self) -> None:
        self.expiring_holds = Schedule(
            self.holds, lambda row: row.expires_at_ns if row.is_open else None
        )
        self.ended_holds = Schedule(
            self.holds, lambda row: row.ended_at_ns or None, lambda row: row.expires_at_ns
        )
        self.holds_in_grace = Schedule(
            self.holds,
            lambda row: (
                None if row.is_open or not self.marks.count(row.hold) else row.expires_at_ns
            ),
        )
        self.closing_channels = Schedule(self.channels, lambda row: row.closes_at_ns or None)
        self.closed_channels = Schedule(self.channels, lambda row: row.ended_at_ns or None)
        self.forgettable_cards = Schedule(self.cards, self._card_forgotten_after_ns)
        self.corrected_records = Schedule(self.corrections, lambda row: row.cited_at_ns)
        self.disputed_records = Schedule(self.disputes, lambda row: row.cited_at_ns)
        self.ending_mandates = Schedule(self.mandates, lambda row: row.over_at_ns)
        self.ending_quotes = Schedule(self.quotes, lambda row: row.not_after_ns)
        self.ended_claims = Schedule(self.claims, lambda row: row.ended_at_ns or None)
        self.ending_exchanges = Schedule(self.exchanges, lambda row: row.not_after_ns)
        self.expiring_grants = Schedule(
            self.grants, lambda row: row.expires_at_ns if row.is_open else None
        )
        self.settled_grants = Schedule(self.grants, lambda row: row.settled_at_ns or None)

    def _make_late_tables(self) -> None:
        self.claims: Table[ClaimId, ClaimRow] = Table(self.journal, member_of=self._payer)
        self.exchanges: Table[QuoteId, ExchangeRow] = Table(
            self.journal, member_of=lambda row: row.maker
        )
        self.quote_keys: Table[QuoteId, QuoteKeyRow] = Table(self.journal)
        self.forgotten_keys: Table[bytes, ForgottenKeyRow] = Table(self.journal)
        self.recoveries: Table[PrincipalId, RecoveryRow] = Table(
            self.journal, alias_of=lambda row: row.key
        )
        self.orders: Table[SequenceNumber, OrderRow] = Table(
            self.journal, member_of=lambda row: row.signers[0], alias_of=lambda row: row.digest
        )
        self.reference_window: Table[None, ReferenceWindowRow] = Table(self.journal)
        self.nodes: Table[int, NodeRow] = Table(
            self.journal,
            member_of=lambda row: row.role,
            alias_of=lambda row: node_principal(self.ledger_id, row.raft_id),
        )
        self.block_record_count = 0  # of the current block; not part of the replicated state
        self.quorum: Table[None, QuorumRow] = Table(self.journal)
        self.authorities: Table[bytes, AuthorityRow] = Table(self.journal)
        self.mandated_holds: Table[HoldId, MandatedHoldRow] = Table(self.journal)
        self.destinations: Table[HoldId, DestinationRow] = Table(self.journal)
        self.unit_controls: Table[UnitId, UnitControlRow] = Table(self.journal)
        self.consents: Table[tuple[PrincipalId, UnitId], ConsentRow] = Table(
            self.journal, member_of=lambda row: row.successor
        )

    def _make_limit_tables(self) -> None:
        self.limits: Table[LimitKey, LimitRow] = Table(self.journal, member_of=self._limit_owner)
        self.lines: Table[PublicKey, LineRow] = Table(self.journal, member_of=lambda row: row.line)
        self.marks: Table[tuple[bytes, LimitKey], MarkRow] = Table(
            self.journal, member_of=lambda row: row.pin
        )
        self.zones: Table[ZoneId, ZoneRow] = Table(self.journal)

    def _make_grant_tables(self) -> None:
        self.grants: Table[GrantId, GrantRow] = Table(
            self.journal, member_of=lambda row: row.grantee if row.is_open else None
        )
        self.shares: Table[HoldId, SharesRow] = Table(self.journal)
        self.lists: Table[ListId, ListRow] = Table(self.journal, member_of=lambda row: row.owner)
        self.relations: Table[tuple[PrincipalId, PrincipalId, PrincipalId], RelationRow] = Table(
            self.journal, member_of=lambda row: row.registrar
        )

    @classmethod
    def from_genesis(cls, genesis: Genesis) -> Self:
        """Returns the initial state, with the genesis operators and nodes registered."""
        state = cls(genesis)
        for position, key in enumerate(genesis.operators):
            principal = operator_principal(state.ledger_id, position)
            state._add_genesis_principal(principal, PrincipalType.OPERATOR, key, Scope.OPERATE)
        for node in genesis.nodes:
            principal = node_principal(state.ledger_id, node.raft_id)
            state._add_genesis_principal(principal, PrincipalType.NODE, node.ledger_key, Scope.NODE)
        return state

    @property
    def log_version(self) -> int:
        """The rules version in the header of the latest block.

        It is ahead of `rules` until the current operators approve the upgrade.
        """
        return self.genesis.rules_version if self.change_over is None else self.change_over.version

    def rules_at(self, timestamp_ns: TimestampNs) -> Rules:
        """Returns the rules for an event at a past time, which may predate version 3."""
        third = self.third_version
        is_older = third is not None and timestamp_ns < third.since_ns
        return Rules.of(THIRD - 1) if is_older else self.rules

    def reference_retention(self) -> ReferenceWindowRow:
        """Returns the current retention period and quota for idempotency keys."""
        window_ns, cap = self.genesis.reference_window_ns, self.genesis.caps.references
        row = self.reference_window.get(None)
        return row or ReferenceWindowRow(window_ns, window_ns, TimestampNs(0), cap)

    def control_of(self, unit: UnitId) -> UnitControlRow:
        return self.unit_controls.get(unit) or UnitControlRow(unit)

    def put_account(self, row: AccountRow) -> None:
        self.accounts.put(row.account, row)

    def put_hold(self, row: HoldRow) -> None:
        self.holds.put(row.hold, row)

    def put_channel(self, row: ChannelRow) -> None:
        self.channels.put(row.channel, row)

    def put_card(self, row: CardRow) -> None:
        self.cards.put(row.card, row)

    def put_correction(self, row: CorrectionRow) -> None:
        self.corrections.put(row.cited, row)

    def put_dispute(self, row: DisputeRow) -> None:
        self.disputes.put(row.cited, row)

    def put_mandate(self, row: MandateRow) -> None:
        self.mandates.put(row.mandate, row)

    def put_grant(self, row: GrantRow) -> None:
        self.grants.put(row.grant, row)

    def put_quote(self, row: QuoteRow) -> None:
        self.quotes.put(row.quote, row)

    def put_claim(self, row: ClaimRow) -> None:
        self.claims.put(row.claim, row)

    def put_exchange(self, row: ExchangeRow) -> None:
        self.exchanges.put(row.quote, row)

    def _card_forgotten_after_ns(self, row: CardRow) -> int | None:
        """Returns the time after which a rate card can be pruned, or None if it is current."""
        if not row.is_published:
            return row.created_at_ns + DRAFT_LIFETIME_NS
        if row.superseded_from_ns == 0:
            return None
        genesis = self.genesis
        return row.superseded_from_ns + genesis.hold_max_lifetime_ns + genesis.hold_retention_ns

    def remove_card(self, row: CardRow) -> int:
        """Deletes a rate card with its lines and returns the number of rows deleted."""
        lines = self.price_lines.members(row.card)
        for line in lines:
            self.price_lines.remove(line.line)
        self.cards.remove(row.card)
        return 1 + len(lines)

    def add_to_pair(
        self, unit: UnitId, window: int, debtor: AccountId, creditor: AccountId, amount: int
    ) -> None:
        """Adds a positive or negative amount to one member's debt to another in a netting
        window.
        """
        key = (unit, window, debtor, creditor)
        before = self.pairs.get(key)
        total = amount + (0 if before is None else before.amount)
        if total > 0:
            row = PairRow(unit, window, debtor, creditor, amounts.add(Amount(total), Amount(0)))
            self.pairs.put(key, row)
        elif before is not None:
            self.pairs.remove(key)

    def knows_key(self, key: PublicKey) -> bool:
        """Returns whether a key is registered, evicted or pending in a key recovery."""
        was_there = ForgottenKeyRow.of(key).half in self.forgotten_keys
        return key in self.keys or was_there or self.recoveries.find(key) is not None

    def key_count(self, principal: PrincipalId) -> int:
        """Returns a principal's number of keys, including one pending in a key recovery."""
        return self.keys.count(principal) + (principal in self.recoveries)

    def next_to_recover(self) -> RecoveryRow | None:
        """Returns the pending key recovery with the smallest (due_ns, principal), or None."""
        return min(self.recoveries, key=lambda row: (row.due_ns, row.principal), default=None)

    def owes_or_is_owed(self, account: AccountId) -> bool:
        """Returns whether an account has debts or receivables in any unsettled window."""
        return any(account in (row.debtor_account, row.creditor_account) for row in self.pairs)

    def _payer(self, row: DisputeRow | MandateRow | ClaimRow) -> PrincipalId:
        return self.accounts[row.payer_account].owner

    def _payer_while_open(self, row: HoldRow | ChannelRow) -> PrincipalId | None:
        if not row.is_open:
            return None
        return self.accounts[row.payer_account].owner

    def _limit_owner(self, row: LimitRow) -> PrincipalId:
        if row.target is LimitTarget.KEY:
            return self.keys[PublicKey(row.subject)].principal
        first = row.subject[:ID_BYTES]
        if row.target is LimitTarget.PRINCIPAL:
            return PrincipalId(first)
        return self.accounts[AccountId(first)].owner

    def _add_genesis_principal(
        self, principal: PrincipalId, principal_type: PrincipalType, key: PublicKey, scope: Scope
    ) -> None:
        self.principals.put(principal, PrincipalRow(principal, principal_type, _GENESIS))
        self.keys.put(
            key,
            KeyRow(
                key=key,
                principal=principal,
                scope=scope,
                status=KeyStatus.ACTIVE,
                registered_at=_GENESIS,
                until_ns=TimestampNs(0),
                revoked_at=_GENESIS,
            ),
        )
