mod config;

pub use config::BucketConfig;
