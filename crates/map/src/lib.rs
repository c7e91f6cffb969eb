//! The cluster map says which pageserver has each tenant. docs/internals/map-design.md explains the whole.
//!
//! `map` has the map, its changes and its format. `placement` has a tenant's row, and the steps of a move. The `coordinator` decides
//! which steps are due, and `balance` where tenants should be. `safekeepers` says whose safekeeper list counts. Nothing here does I/O.

pub mod balance;
pub mod coordinator;
mod map;
mod node;
mod placement;
mod safekeepers;

pub use map::{Change, EDITS_MAX, Edit, FILE_NAME, Map, MapError, Pageserver, Tenant, Version};
pub use placement::{Holding, Placement, PlacementNumber};
pub use safekeepers::SafekeeperList;
