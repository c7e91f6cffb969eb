//! The pages. Each has a template in `crates/control/templates`, in which `f` is its frame.

pub mod account;
pub mod activity;
pub mod audit;
pub mod branch;
pub mod catalog;
mod deleted;
pub mod editor;
pub mod keys;
pub mod masking;
pub mod members;
pub mod metrics;
pub mod organisations;
mod places;
pub mod project;
mod row;
pub mod schema;
pub mod server;
pub mod sign_in;
pub mod tables;
mod tree;
pub mod usage;
