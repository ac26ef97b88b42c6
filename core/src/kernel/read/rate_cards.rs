//! Queries that list rate cards and their price lines.

use crate::format::Id16;
use crate::kernel::rows::Card;
use crate::kernel::rules::kernel::Kernel;

#[derive(Debug, Clone, Copy, Default)]
pub struct CardList {
    /// Include only this principal's drafts. `None` includes all drafts.
    pub drafts_of: Option<Id16>,
    pub owner: Option<Id16>,
    /// Include only cards with price lines for this model.
    pub model: Option<Id16>,
}

impl CardList {
    fn has(&self, card: &Card, owner: Id16) -> bool {
        let is_visible = card.life.is_published || self.drafts_of.is_none_or(|own| own == owner);
        let is_of = self.owner.is_none_or(|wanted| wanted == owner);
        let sells = |model| card.models.contains_key(&model);
        is_visible && is_of && self.model.is_none_or(sells)
    }
}

impl Kernel {
    /// Returns up to `limit` matching card rows with IDs above `after`, in ID order.
    pub fn card_list(&self, list: &CardList, after: Id16, limit: usize) -> Vec<u8> {
        let state = &self.state;
        let behind = state.cards.rows().filter(|card| card.id > after);
        let mut found: Vec<&Card> = behind
            .filter(|card| list.has(card, state.principals.get(card.owner).id))
            .collect();
        if found.len() > limit {
            found.select_nth_unstable_by_key(limit, |card| card.id);
            found.truncate(limit);
        }
        found.sort_unstable_by_key(|card| card.id);
        found.iter().flat_map(|card| state.card_row(card)).collect()
    }

    /// Returns up to `limit` price line rows of a card, starting at index `first`.
    pub fn card_lines(&self, card: Id16, model: Option<Id16>, first: u32, limit: usize) -> Vec<u8> {
        let state = &self.state;
        let Some(card) = state.cards.find_row(card) else {
            return Vec::new();
        };
        let lines = card.lines.iter().map(|&slot| state.price_lines.get(slot));
        let mut rows = Vec::new();
        let wanted = lines
            .filter(|line| line.index >= first && model.is_none_or(|model| line.model == model));
        for line in wanted.take(limit) {
            let row = state.price_line_row(line);
            rows.extend_from_slice(&row);
        }
        rows
    }
}
