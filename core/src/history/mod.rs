//! The history index, which finds the records that involve an account.
//!
//! A *posting* (account, sequence number, tag) says that a record involves an account. The kernel
//! collects postings as it applies blocks (`history_collector.rs`), in *chunks* of a few hundred
//! thousand records. Each chunk is packed into a *run* of pages, sorted by account and then by
//! sequence number. Adjacent runs are merged, so that a rarely used account spans few pages even in
//! a long ledger. Runs depend only on the log and the chunk size.
//!
//! | file | contents |
//! |---|---|
//! | `posting_tag` | the record kind and status bits of a posting |
//! | `chunk` | collected postings that are not packed yet |
//! | `page`, `pack` | the page format and its encoder |
//! | `merge` | merging runs |
//! | `search` | filtered range search of one account's postings |
//! | `extract` | extracting records and their CONTs from a block |
//! | `rows` | the rows of a response, from blocks and their results |
//! | `watchers` | the watchers of each watched account |

mod chunk;
mod extract;
mod merge;
mod pack;
mod page;
pub mod posting_tag;
#[cfg(feature = "python")]
mod python;
#[cfg(feature = "python")]
mod rows;
mod search;
#[cfg(test)]
mod tests;
mod watchers;

pub use chunk::{posting, search_postings, slots_between, Chunk, MAX_CHUNK_RECORDS};
pub use extract::{cut_conts, cut_records, ExtractError, EXTRACTED_RECORD_BYTES};
pub use merge::{Merge, MergeStep};
pub use pack::{Packer, Page};
pub use page::{PageError, PageView};
#[cfg(feature = "python")]
pub use python::{keyed_pages, register, KeyedPages, PyChunk, PySearch, PyWatchIndex};
pub use search::{Accept, Search};
pub use watchers::{WatchIndex, Watcher};
