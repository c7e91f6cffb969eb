//! The control plane: an HTTP API for projects, branches and endpoints, and its workers.

fn main() {}
