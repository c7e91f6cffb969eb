//! The SQL proxy: one address for all branches.

fn main() {}
