//! `./dev test` knows benchmark tests by `bench::` in their names, and skips them while benchmarks and protocols are unchanged.

#![allow(clippy::disallowed_methods)]

mod bench;
