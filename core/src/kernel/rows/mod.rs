//! The in-memory row types and the containers that hold them.
//!
//! Rows refer to each other by slot. IDs are used only when encoding and decoding (`codec`).
//! Derived counters and lists are stored next to their rows but never serialized. See format.md
//! section 10 for the tables.

pub mod account;
pub mod card;
pub mod checked_math;
pub mod claim;
pub mod correction;
pub mod deadline_queue;
pub mod debt_matrix;
pub mod dedup_rows;
pub mod dedup_window;
pub mod dispute_index;
pub mod grant;
pub mod group_index;
pub mod hold;
pub mod limit;
pub mod mandate;
pub mod netting;
pub mod principal;
pub mod pro_rata;
pub mod proposal;
pub mod queue;
pub mod quote;
pub mod recovery;
pub mod slab;
pub mod sorted_map;
pub mod table;
pub mod terms_store;

pub use account::{Account, Consent, Unit};
pub use card::{
    grace_ns, is_ascending, minute_of_week, Card, CardLife, CardRetention, Permitted, PriceLine,
    Terms,
};
pub use checked_math::{broken, difference, product, sum, Total};
pub use claim::Claim;
pub use correction::{Citation, Correction, Dispute};
pub use deadline_queue::{Schedule, NEVER};
pub use debt_matrix::{Cut, Pairs, Place, Places, Rest};
pub use dedup_rows::{LiveId, Reference};
pub use dispute_index::Waiting;
pub use grant::{Earmarks, Grant, GrantLife, List, RelationKey, Share, Shares};
pub use group_index::Roll;
pub use hold::{is_destination, Channel, Hold, Pin};
pub use limit::{Limit, LimitKey, Mark, Zone, OFFSET_BIAS_S};
pub use mandate::Mandate;
pub use netting::{ClosedWindow, Member, Netting, OpenWindow, Pair, Position, SettledWindow, Side};
pub use principal::{Key, Name, Principal};
pub use proposal::Order;
pub use quote::{Exchange, Quote, QuoteLine};
pub use recovery::{Recoveries, Recovery};
pub use sorted_map::SortedMap;
pub use table::{Row, Slot, Table};
pub use terms_store::TermsStore;
