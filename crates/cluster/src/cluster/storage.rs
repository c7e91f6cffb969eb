//! Reads and writes `cluster.json`, and keeps a second copy of it.
//!
//! Each write has the next revision. So an earlier `cluster.json` that somebody has put back is refused: it may name a bucket or
//! safekeepers that the cluster has left.

use crate::error::{Error, Result};
use crate::settings::file::{DirIdentity, Settings};
use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::files::{self, Lasting};
use serde::{Deserialize, Serialize};
use std::path::Path;

pub(crate) const SETTINGS_FILE: &str = "cluster.json";
pub(crate) const SPARE_FILE: &str = "cluster.spare.json";

/// `None` if the directory has no cluster.
pub(super) fn read(dir: &Path) -> Result<Option<Settings>> {
    // The spare is written last and read first, so it is never ahead because of a concurrent write.
    let (path, spare) = (dir.join(SETTINGS_FILE), dir.join(SPARE_FILE));
    let (of_spare, own) = (head(&spare), revision(&path));
    let (newest, is_spare_at_home) = (of_spare.as_ref().map(|it| it.revision), of_spare.is_some_and(|it| it.place.dir == dir));
    let what = match files::read_json::<Settings>(&path) {
        Ok(None) if newest.is_some() => "is missing".into(),
        Ok(Some(settings)) if is_spare_at_home && settings.place.dir != dir => "is that of another directory".into(),
        Err(EndpointError::Damaged { why, .. }) if newest.is_some() => format!("is damaged: {why}"),
        // Earlier releases write no revision.
        Ok(Some(_)) if own.is_some() && own < newest => "is an outdated copy".into(),
        read => return Ok(read?),
    };
    let (path, spare) = (path.display(), spare.display());
    Err(Error::Refused(format!("{path} {what}. Copy {spare} to it, which has the current settings, and run `ironpage up`")))
}

pub(super) fn write(dir: &Path, settings: &Settings) -> Result<()> {
    #[derive(Serialize)]
    struct Stored<'a> {
        #[serde(flatten)]
        settings: &'a Settings,
        revision: u64,
    }
    let (path, spare) = (dir.join(SETTINGS_FILE), dir.join(SPARE_FILE));
    let stored = Stored { settings, revision: revision(&path).max(revision(&spare)).unwrap_or(0).saturating_add(1) };
    files::write_json(&path, &stored, Lasting::Durable)?;
    // The change is made, so a full disk must not fail it now. But an outdated spare must not stay.
    Ok(files::write_json(&spare, &stored, Lasting::Durable).or_else(|_| files::remove_if_there(&spare))?)
}

#[derive(Deserialize)]
struct Head {
    revision: u64,
    place: DirIdentity,
}

fn head(path: &Path) -> Option<Head> {
    files::read_json(path).ok().flatten()
}

fn revision(path: &Path) -> Option<u64> {
    head(path).map(|head| head.revision)
}
