//! How a machine divides the hundred ports from its port base on.

// Offsets from the port base. Endpoint main has offset 0, and the cluster manager chooses those of the safekeepers.
pub const PAGESERVER_OFFSET: u16 = 4;
pub const PAGESERVER_HTTP_OFFSET: u16 = 5;
pub const ENDPOINTS_OFFSET: u16 = 10;
/// Maximum number of endpoints besides main: what is left of a hundred ports.
pub const ENDPOINTS_MAX: u16 = 90;

/// On a machine that `init` or `join` has set up. The safekeeper serves its metrics at the next port.
pub const SAFEKEEPER_OFFSET: u16 = 1;
pub const ETCD_CLIENT_OFFSET: u16 = 3;
pub const ETCD_PEER_OFFSET: u16 = 6;
