"""The state of a ledger: what of its log so far decides the results of the records to come.

One `Table` of frozen rows for each table of format.md section 10, under the same name, and
the two numbers that the next block has to continue. All of it is derived from the log.

What is looked up otherwise than by key follows from the rows and is kept by the tables:

| table | group (for caps) | second key |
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
| limits | whose spending they bound | |
| lines | line | |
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
| recoveries | | key that is to become OWNER |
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

Holds are also taken in the order in which they expire, and in which they ended, and those with
marks after their end in that of their expiry; channels in the
order in which they close by themselves, and in which they were closed; cards in that in which they
are forgotten; corrections and disputes in that of the records that they are about; mandates in that
in which they are over, quotes and exchanges in that in which they expire; claims in that in which
they were paid or waived; grants in that in which they expire, and in which they were settled.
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
    UnitRow,
    WindowRow,
    ZoneRow,
)

_GENESIS = SequenceNumber(0)
PairKey = tuple[UnitId, int, AccountId, AccountId]


class State:
    """All tables of a ledger; changed in place, one block after the other, by `apply_block`.

    Attributes:
        genesis: What the ledger was founded with; never changes.
        ledger_id: Hash of the genesis.
        next_sequence_number: Of the first record of the next block.
        min_timestamp_ns: The smallest permitted timestamp of the next block.
        log: The log tree, one leaf for each envelope so far.
        rules: Rules of the next block, unless it changes them.
        change_over: The version that blocks name, and since when, if it is not that of the genesis.
        third_version: When version 3 came into force, if the ledger began with an older one.
        journal: Undoes an ATOMIC envelope; `begin`, `commit` and `rollback` are its.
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
        # What records of this block have looked at, by principals; no part of the state.
        self.netted: dict[PrincipalId, int] = {}  # members and disputes, by the units' issuers
        self.key_searches: dict[PrincipalId, int] = {}  # for keys that make room for others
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
        self._begin_orders()

    def _begin_orders(self) -> None:
        """What is due next, and what can be forgotten next."""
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
        self.block_record_count = 0  # of this block; no part of the state
        self.quorum: Table[None, QuorumRow] = Table(self.journal)
        self.authorities: Table[bytes, AuthorityRow] = Table(self.journal)
        self.mandated_holds: Table[HoldId, MandatedHoldRow] = Table(self.journal)
        self.destinations: Table[HoldId, DestinationRow] = Table(self.journal)

    def _make_limit_tables(self) -> None:
        self.limits: Table[LimitKey, LimitRow] = Table(self.journal, member_of=self._limited)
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
        """Returns the state before the first block: operators and nodes with their keys."""
        state = cls(genesis)
        for position, key in enumerate(genesis.operators):
            principal = operator_principal(state.ledger_id, position)
            state._found(principal, PrincipalType.OPERATOR, key, Scope.OPERATE)
        for node in genesis.nodes:
            principal = node_principal(state.ledger_id, node.raft_id)
            state._found(principal, PrincipalType.NODE, node.ledger_key, Scope.NODE)
        return state

    @property
    def log_version(self) -> int:
        """The version that blocks name: newer than the rules until operators in office agree."""
        return self.genesis.rules_version if self.change_over is None else self.change_over.version

    def rules_at(self, timestamp_ns: TimestampNs) -> Rules:
        """Returns the rules by which that goes on which ended at a moment."""
        third = self.third_version
        is_older = third is not None and timestamp_ns < third.since_ns
        return Rules.of(THIRD - 1) if is_older else self.rules

    def remembering(self) -> ReferenceWindowRow:
        """Returns how long references are remembered: by an order, or else by the genesis."""
        window_ns, cap = self.genesis.reference_window_ns, self.genesis.caps.references
        row = self.reference_window.get(None)
        return row or ReferenceWindowRow(window_ns, window_ns, TimestampNs(0), cap)

    def put_account(self, row: AccountRow) -> None:
        """Writes the row of an account."""
        self.accounts.put(row.account, row)

    def put_hold(self, row: HoldRow) -> None:
        """Writes the row of a hold."""
        self.holds.put(row.hold, row)

    def put_channel(self, row: ChannelRow) -> None:
        """Writes the row of a channel."""
        self.channels.put(row.channel, row)

    def put_card(self, row: CardRow) -> None:
        """Writes the row of a card."""
        self.cards.put(row.card, row)

    def put_correction(self, row: CorrectionRow) -> None:
        """Writes the row of a corrected record."""
        self.corrections.put(row.cited, row)

    def put_dispute(self, row: DisputeRow) -> None:
        """Writes the row of a disputed record."""
        self.disputes.put(row.cited, row)

    def put_mandate(self, row: MandateRow) -> None:
        """Writes the row of a mandate."""
        self.mandates.put(row.mandate, row)

    def put_grant(self, row: GrantRow) -> None:
        """Writes the row of a grant."""
        self.grants.put(row.grant, row)

    def put_quote(self, row: QuoteRow) -> None:
        """Writes the row of a quote."""
        self.quotes.put(row.quote, row)

    def put_claim(self, row: ClaimRow) -> None:
        """Writes the row of a claim."""
        self.claims.put(row.claim, row)

    def put_exchange(self, row: ExchangeRow) -> None:
        """Writes the row of an exchange quote."""
        self.exchanges.put(row.quote, row)

    def _card_forgotten_after_ns(self, row: CardRow) -> int | None:
        """After which time a card is forgotten; None for one that is in force for good."""
        if not row.is_published:
            return row.created_at_ns + DRAFT_LIFETIME_NS
        if row.superseded_from_ns == 0:
            return None
        genesis = self.genesis
        return row.superseded_from_ns + genesis.hold_max_lifetime_ns + genesis.hold_retention_ns

    def remove_card(self, row: CardRow) -> int:
        """Forgets a card with its lines; returns how many rows these were."""
        lines = self.price_lines.members(row.card)
        for line in lines:
            self.price_lines.remove(line.line)
        self.cards.remove(row.card)
        return 1 + len(lines)

    def add_to_pair(
        self, unit: UnitId, window: int, debtor: AccountId, creditor: AccountId, amount: int
    ) -> None:
        """Adds to what one account owes another, or takes away; at 0 the row goes."""
        key = (unit, window, debtor, creditor)
        before = self.pairs.get(key)
        total = amount + (0 if before is None else before.amount)
        if total > 0:
            row = PairRow(unit, window, debtor, creditor, amounts.add(Amount(total), Amount(0)))
            self.pairs.put(key, row)
        elif before is not None:
            self.pairs.remove(key)

    def knows_key(self, key: PublicKey) -> bool:
        """Whether a key is or was registered, or is to be by a recovery that is pending."""
        was_there = ForgottenKeyRow.of(key).half in self.forgotten_keys
        return key in self.keys or was_there or self.recoveries.find(key) is not None

    def key_count(self, principal: PrincipalId) -> int:
        """Returns how many keys count for the cap: the registered ones, and a pending one."""
        return self.keys.count(principal) + (principal in self.recoveries)

    def next_to_recover(self) -> RecoveryRow | None:
        """Returns the recovery with the smallest (due_ns, principal), due or not."""
        return min(self.recoveries, key=lambda row: (row.due_ns, row.principal), default=None)

    def owes_or_is_owed(self, account: AccountId) -> bool:
        """Whether an unsettled window has a pair of this account."""
        return any(account in (row.debtor_account, row.creditor_account) for row in self.pairs)

    def _payer(self, row: DisputeRow | MandateRow | ClaimRow) -> PrincipalId:
        return self.accounts[row.payer_account].owner

    def _payer_while_open(self, row: HoldRow | ChannelRow) -> PrincipalId | None:
        if not row.is_open:
            return None
        return self.accounts[row.payer_account].owner

    def _limited(self, row: LimitRow) -> PrincipalId:
        if row.target is LimitTarget.KEY:
            return self.keys[PublicKey(row.subject)].principal
        first = row.subject[:ID_BYTES]
        if row.target is LimitTarget.PRINCIPAL:
            return PrincipalId(first)
        return self.accounts[AccountId(first)].owner

    def _found(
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
