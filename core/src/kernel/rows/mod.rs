//! The in-memory row types and the containers that hold them.
//!
//! Rows refer to each other by slot. IDs are used only when encoding and decoding (`codec`).
//! Derived counters and lists are stored next to their rows but never serialized. See format.md
//! section 10 for the tables.

pub mod account;
pub mod card;
pub mod claim;
pub mod correction;
pub mod exact;
pub mod grant;
pub mod hold;
pub mod limit;
pub mod mandate;
pub mod netting;
pub mod order;
pub mod pairs;
pub mod party;
pub mod portion;
pub mod queue;
pub mod quote;
pub mod recovery;
pub mod remembered;
pub mod roll;
pub mod schedule;
pub mod table;
pub mod waiting;
pub mod window;

pub use account::{Account, Unit};
pub use card::{
    grace_ns, is_ascending, minute_of_week, Card, CardLife, CardMemory, Permitted, PriceLine, Terms,
};
pub use claim::Claim;
pub use correction::{Citation, Correction, Dispute};
pub use exact::{broken, difference, product, sum};
pub use grant::{Earmarks, Grant, GrantLife, List, RelationKey, Share, Shares};
pub use hold::{is_destination, Channel, Hold, Pin};
pub use limit::{Limit, LimitKey, Mark, Zone, OFFSET_BIAS_S};
pub use mandate::Mandate;
pub use netting::{ClosedWindow, Member, Netting, OpenWindow, Pair, Position, SettledWindow, Side};
pub use order::Order;
pub use pairs::{Cut, Pairs, Place, Places, Rest};
pub use party::{Key, Name, Principal};
pub use quote::{Exchange, Quote, QuoteLine};
pub use recovery::{Recoveries, Recovery};
pub use remembered::{LiveId, Reference};
pub use roll::Roll;
pub use schedule::{Schedule, NEVER};
pub use table::{Row, Slot, Table};
pub use waiting::Waiting;
