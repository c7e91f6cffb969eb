//! The bucket, and what the cluster may delete because of it.

mod trimming;
