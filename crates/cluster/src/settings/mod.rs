//! The content of `cluster.json`: plain data, which knows nothing of a running cluster. `file` is the top level.

pub mod bucket;
pub mod cores;
pub(crate) mod file;
pub mod installation;
pub mod pageservers;
pub(crate) mod restore;
pub mod safekeepers;
pub mod scrub;
pub(crate) mod telemetry;
