//! What the user asks of a restore.

use super::report::Lag;
use crate::bucket::options::StoreOptions;
use crate::error::{Error, Result};
use crate::settings::bucket::Limits;
use crate::settings::cores::CoreOptions;
use ironpage_s3::Location;
use std::path::{Path, PathBuf};

/// The options of `ironpage restore`.
pub struct Request {
    pub bucket: String,
    pub config: Option<PathBuf>,
    pub store: StoreOptions,
    pub at: Option<i64>,
    pub take_over: bool,
    pub to: Option<String>,
    pub allow_lag: bool,
    pub limits: Limits,
    pub port_base: Option<u16>,
    pub cores: CoreOptions,
    pub tls: bool,
    pub no_restart: bool,
}

impl Request {
    pub(crate) fn lag(&self) -> Lag {
        if self.allow_lag { Lag::Allowed } else { Lag::Refused }
    }

    /// The source, and the new cluster's bucket. If only one of them is in a store, the store's options are for that one.
    pub(crate) fn locations(&self) -> Result<[Location; 2]> {
        let both = [self.store.location(&self.bucket)?, self.store.location(self.to.as_ref().unwrap_or(&self.bucket))?];
        if self.to.is_some() && Path::new(&both[1].url).starts_with(&both[0].url) {
            return Err(Error::Refused("--to lies within --bucket: choose another place for the copy".into()));
        }
        let has_store = both.iter().any(|location| location.directory().is_none());
        Ok(both.map(|location| match location.directory() {
            Some(_) if has_store => location.without_store(),
            _ => location,
        }))
    }
}
