//! Tests of the bucket's rules and of its executor for a directory.

mod directory;
mod encryption;
mod rules;
