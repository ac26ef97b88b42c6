//! Row codec for price quotes and exchange quotes (format.md section 10).

use super::row::{require, write_row, Decoded};
use crate::format::limits::MAX_QUOTE_LINES;
use crate::format::rows::{ExchangeRow, ForgottenKeyRow, QuoteKeyRow, QuoteRow};
use crate::format::{table, Key32, RowError, ZERO_ID};
use crate::kernel::rows::quote::{line_of, LINE_BYTES};
use crate::kernel::rows::{Exchange, Quote};
use crate::kernel::state::State;

const NO_KEY: Key32 = [0; 32];

impl State {
    pub fn quote_row(&self, row: &Quote) -> [u8; QuoteRow::BYTES] {
        let mut lines = [0; LINE_BYTES * MAX_QUOTE_LINES];
        for (place, line) in lines.chunks_exact_mut(LINE_BYTES).zip(&row.lines) {
            let (model, meter, tier, region) = line.place;
            let price = line.price.to_le_bytes();
            place.copy_from_slice([model, meter, tier, region, price].as_flattened());
        }
        let row = QuoteRow {
            quote: row.id,
            provider: self.principal_id(row.provider),
            beneficiary: self.principal_id(row.beneficiary),
            unit: self.unit_id(row.unit),
            cap: row.cap,
            agreed: row.agreed,
            not_after_ns: row.not_after_ns,
            // At most 16.
            line_count: row.lines.len() as u16,
            lines,
        };
        row.encode()
    }

    pub(super) fn decode_quote(&mut self, row: &[u8]) -> Decoded {
        let row = QuoteRow::decode(row)?;
        let count = usize::from(row.line_count);
        let is_count = (1..=MAX_QUOTE_LINES).contains(&count);
        require(is_count, "invalid quote line count")?;
        let (lines, unused) = row.lines.split_at(LINE_BYTES * count);
        let is_padded = unused.iter().all(|&byte| byte == 0);
        require(is_padded, "unused line slots of a quote are not zero")?;
        let quote = Quote {
            id: row.quote,
            provider: self.find_principal(row.provider)?,
            beneficiary: self.find_principal(row.beneficiary)?,
            unit: self.find_unit(row.unit)?,
            key: NO_KEY,
            cap: row.cap,
            agreed: row.agreed,
            not_after_ns: row.not_after_ns,
            lines: lines.chunks_exact(LINE_BYTES).map(line_of).collect(),
        };
        let lines = &quote.lines;
        let is_ordered = lines.windows(2).all(|pair| pair[0].place < pair[1].place);
        let are_priced = lines
            .iter()
            .all(|line| line.price != 0 && line.place.0 != ZERO_ID && line.place.1 != ZERO_ID);
        require(
            is_ordered && are_priced && quote.agreed > 0 && quote.agreed <= quote.cap,
            "quote has invalid lines or an invalid agreed amount",
        )?;
        self.enter_quote(quote);
        Ok(())
    }

    fn signed_quotes(&self) -> impl Iterator<Item = &Quote> {
        self.quotes.rows().filter(|row| row.key != NO_KEY)
    }

    pub fn quote_key_count(&self) -> usize {
        self.signed_quotes().count()
    }

    /// Writes the rows of the `QUOTE_KEY` and `FORGOTTEN_KEY` tables.
    pub fn write_quote_and_pruned_keys(&self, sink: &mut impl FnMut(&[u8])) {
        let mut quotes: Vec<_> = self.signed_quotes().collect();
        quotes.sort_unstable_by_key(|row| row.id);
        for quote in quotes {
            let row = QuoteKeyRow {
                quote: quote.id,
                key: quote.key,
            };
            write_row(sink, table::QUOTE_KEY, &row.encode());
        }
        for &half in self.forgotten_keys.keys() {
            let row = ForgottenKeyRow { half };
            write_row(sink, table::FORGOTTEN_KEY, &row.encode());
        }
    }

    pub(super) fn decode_quote_key(&mut self, row: &[u8]) -> Decoded {
        let row = QuoteKeyRow::decode(row)?;
        let missing = || RowError("quote not found for quote key row".to_owned());
        let slot = self.quotes.find(row.quote).ok_or_else(missing)?;
        require(row.key != NO_KEY, "quote key is zero")?;
        self.quotes.get_mut(slot).key = row.key;
        Ok(())
    }

    pub(super) fn decode_forgotten_key(&mut self, row: &[u8]) -> Decoded {
        self.forgotten_keys
            .insert(ForgottenKeyRow::decode(row)?.half, ());
        Ok(())
    }

    pub fn exchange_row(&self, row: &Exchange) -> [u8; ExchangeRow::BYTES] {
        let row = ExchangeRow {
            quote: row.id,
            maker: self.principal_id(row.maker),
            cap: row.cap,
            given: row.given,
            not_after_ns: row.not_after_ns,
        };
        row.encode()
    }

    pub(super) fn decode_exchange(&mut self, row: &[u8]) -> Decoded {
        let row = ExchangeRow::decode(row)?;
        let exchange = Exchange {
            id: row.quote,
            maker: self.find_principal(row.maker)?,
            cap: row.cap,
            given: row.given,
            not_after_ns: row.not_after_ns,
        };
        let is_possible = exchange.given > 0 && exchange.given <= exchange.cap;
        require(
            is_possible,
            "exchange quote's used amount is zero or exceeds its cap",
        )?;
        self.enter_exchange(exchange);
        Ok(())
    }
}
