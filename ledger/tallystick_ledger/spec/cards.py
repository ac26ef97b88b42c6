"""The rules for CARD, PRICE and CARD_PUBLISH.

A draft is pruned unless it is published within a day. A published card is immutable, stays in
effect until it is superseded, and is retained until no hold can need it. Source: semantics.md 3.
"""

from dataclasses import replace

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, CardId, LineId, NameId, PrincipalId, TimestampNs
from tallystick_ledger.proofs import merkle
from tallystick_ledger.records import Card, CardPublish, NameKind, Price
from tallystick_ledger.results import Effect
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import CardRow, CardStatus, PriceLineRow


def card(state: State, place: RecordContext, record: Card) -> list[Effect]:
    """Executes CARD, which creates a draft rate card.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND; CARD_NOT_FOUND for the card
            to supersede; NAME_NOT_FOUND for a meter; ID_CONFLICT; CARD_STATE if that card is
            already superseded; UNIT_MISMATCH if its unit differs; CAP_EXCEEDED for the principal's
            cards.
    """
    check_key_and_scope(state, place, record)
    require(record.unit in state.units, Code.UNIT_NOT_FOUND)
    superseded = _to_supersede(state, place, record.supersedes)
    for meter in record.length_meters:
        _check_name(state, meter, NameKind.METER)
    card_id = CardId(place.derived_id(state))
    require(card_id not in state.cards, Code.ID_CONFLICT)
    if superseded is not None:
        require(superseded.superseded_from_ns == 0, Code.CARD_STATE)
        require(superseded.unit == record.unit, Code.UNIT_MISMATCH)
    require(state.cards.count(place.principal) < limits.MAX_CARDS, Code.CAP_EXCEEDED)

    state.put_card(
        CardRow(
            card=card_id,
            owner=place.principal,
            unit=record.unit,
            lines_root=record.lines_root,
            supersedes=record.supersedes,
            effective_from_ns=record.effective_from_ns,
            created_at_ns=place.timestamp_ns,
            published_at_ns=TimestampNs(0),
            superseded_from_ns=TimestampNs(0),
            line_count=record.line_count,
            status=CardStatus.DRAFT,
            length_meters=record.length_meters,
        )
    )
    return []


def price(state: State, place: RecordContext, record: Price) -> list[Effect]:
    """Executes PRICE, which adds a line to a draft rate card.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CARD_NOT_FOUND; NAME_NOT_FOUND for the
            model, meter, tier, region or `same_as` meter; ID_CONFLICT; CARD_STATE if the card is
            not a draft; LINE_COUNT_MISMATCH if it is already complete; LINES_OVERLAP; CAP_EXCEEDED
            for lines per meter or per principal.
    """
    check_key_and_scope(state, place, record)
    draft = _own_card(state, place, record.card)
    _check_name(state, record.model, NameKind.MODEL)
    _check_name(state, record.meter, NameKind.METER)
    if record.tier != NO_ID:
        _check_name(state, record.tier, NameKind.TIER)
    if record.region != NO_ID:
        _check_name(state, record.region, NameKind.REGION)
    if record.same_as != NO_ID:
        _check_name(state, record.same_as, NameKind.METER)
    line_id = LineId(place.derived_id(state))
    require(line_id not in state.price_lines, Code.ID_CONFLICT)
    require(draft.status is CardStatus.DRAFT, Code.CARD_STATE)
    lines = state.price_lines.members(draft.card)
    require(len(lines) < draft.line_count, Code.LINE_COUNT_MISMATCH)
    line = PriceLineRow(
        line=line_id,
        card=draft.card,
        index=len(lines),
        model=record.model,
        meter=record.meter,
        tier=record.tier,
        region=record.region,
        same_as=record.same_as,
        price=record.price,
        leaf_hash=record.leaf_hash,
        above=record.above,
        flags=record.flags,
        window=record.window,
    )
    neighbours = [other for other in lines if other.place == line.place]
    require(not any(_overlap(line, other) for other in neighbours), Code.LINES_OVERLAP)
    require(len(neighbours) < limits.MAX_LINES_OF_PLACE, Code.CAP_EXCEEDED)
    require(_count_price_lines(state, place.principal) < limits.MAX_PRICE_LINES, Code.CAP_EXCEEDED)

    state.price_lines.put(line_id, line)
    return []


def card_publish(state: State, place: RecordContext, record: CardPublish) -> list[Effect]:
    """Executes CARD_PUBLISH, which checks a draft's lines and publishes it.

    A superseded card stops applying when the new card takes effect.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CARD_NOT_FOUND for the draft or the card to
            supersede; CARD_STATE if the card is not a draft or the other is already superseded;
            LINE_COUNT_MISMATCH; LINES_ROOT_MISMATCH; NOTICE_TOO_SHORT.
    """
    check_key_and_scope(state, place, record)
    draft = _own_card(state, place, record.card)
    superseded = _to_supersede(state, place, draft.supersedes)
    require(draft.status is CardStatus.DRAFT, Code.CARD_STATE)
    require(superseded is None or superseded.superseded_from_ns == 0, Code.CARD_STATE)
    lines = state.price_lines.members(draft.card)
    require(len(lines) == draft.line_count, Code.LINE_COUNT_MISMATCH)
    in_order = sorted(lines, key=lambda line: line.index)
    root = merkle.root_of_hashes(line.leaf_hash for line in in_order)
    require(root == draft.lines_root, Code.LINES_ROOT_MISMATCH)
    earliest_ns = place.timestamp_ns + limits.MIN_NOTICE_NS
    require(draft.effective_from_ns >= earliest_ns, Code.NOTICE_TOO_SHORT)

    published = replace(draft, status=CardStatus.PUBLISHED, published_at_ns=place.timestamp_ns)
    state.put_card(published)
    if superseded is not None:
        state.put_card(replace(superseded, superseded_from_ns=draft.effective_from_ns))
    return []


def _own_card(state: State, place: RecordContext, card_id: CardId) -> CardRow:
    row = require_row(state.cards.get(card_id), Code.CARD_NOT_FOUND)
    require(row.owner == place.principal, Code.CARD_NOT_FOUND)
    return row


def _to_supersede(state: State, place: RecordContext, card_id: CardId) -> CardRow | None:
    """Returns the signer's published card to supersede, or None if `card_id` is zero."""
    if card_id == NO_ID:
        return None
    row = _own_card(state, place, card_id)
    require(row.is_published, Code.CARD_NOT_FOUND)
    return row


def _check_name(state: State, name: NameId, kind: NameKind) -> None:
    row = require_row(state.names.get(name), Code.NAME_NOT_FOUND)
    require(row.name_kind is kind, Code.NAME_NOT_FOUND)


def _overlap(line: PriceLineRow, other: PriceLineRow) -> bool:
    """Returns whether two price lines have the same threshold and overlapping windows."""
    return line.above == other.above and line.window.overlaps(other.window)


def _count_price_lines(state: State, principal: PrincipalId) -> int:
    cards = state.cards.members(principal)
    return sum(state.price_lines.count(card.card) for card in cards)
