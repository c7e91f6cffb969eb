//! HTTP/1.1 for administration. It runs on the core, like everything else.
//!
//! A connection carries one request. Its cost is limited: the bytes of the head and the body, the seconds of each phase, and how
//! many connections and requests there may be at once. A request that has begun goes on even if its client hangs up. So its
//! change happens completely or not at all, and the client can repeat the request to find out which.

pub mod client;
mod message;
mod server;
mod socket;
#[cfg(test)]
mod tests;

pub use hyper::Method;
pub use message::{Request, Response, Token};
pub use server::{Handler, Limits, serve};
