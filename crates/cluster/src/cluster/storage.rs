//! Reads and writes `cluster.json`, and keeps a second copy of it.
//!
//! Each write has a checksum and the next revision. So a damaged `cluster.json` is refused, and so is an earlier one that somebody has
//! put back: it may name a bucket or safekeepers that the cluster has left. Earlier releases write neither field. Commands refuse such a
//! file, so that the operator learns of it, and no edit is silently ignored. Services go on with the spare.

use crate::error::{Error, Result};
use crate::settings::file::Settings;
use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_layout::crc::crc32c;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::path::Path;

pub(crate) const SETTINGS_FILE: &str = "cluster.json";
pub(crate) const SPARE_FILE: &str = "cluster.spare.json";

#[derive(Serialize, Deserialize)]
struct Stored {
    checksum: Option<u32>,
    revision: Option<u64>,
    #[serde(flatten)]
    settings: Settings,
}

/// Decides whether a read fails or returns the spare, if `cluster.json` is damaged, missing or outdated.
#[derive(Clone, Copy)]
pub(super) enum OnDamage {
    Refuse,
    UseSpare,
}

/// `None` if the directory has no cluster.
pub(super) fn read(dir: &Path, on_damage: OnDamage) -> Result<Option<Settings>> {
    // The spare is written last and read first, so it is never ahead because of a concurrent write.
    let (path, spare_path) = (dir.join(SETTINGS_FILE), dir.join(SPARE_FILE));
    let spare = load(&spare_path).ok().flatten();
    let what = match (&spare, load(&path)) {
        (Some(_), Ok(None)) => "is missing".into(),
        (Some(_), Err(EndpointError::Damaged { why, .. })) => format!("is damaged: {why}"),
        (Some(spare), Ok(Some(own))) if spare.settings.place.dir == dir && own.settings.place.dir != dir => {
            "is that of another directory".into()
        }
        (Some(spare), Ok(Some(own))) if own.revision.is_some() && own.revision < spare.revision => "is an outdated copy".into(),
        (_, own) => return Ok(own?.map(|own| own.settings)),
    };
    if let OnDamage::UseSpare = on_damage {
        return Ok(spare.map(|spare| spare.settings));
    }
    let (path, spare) = (path.display(), spare_path.display());
    Err(Error::Refused(format!("{path} {what}. Copy {spare} to it, which has the current settings, and run `ironpage up`")))
}

/// Whether the spare could replace `cluster.json`.
pub(crate) fn has_spare(dir: &Path) -> bool {
    let [own, spare] = [SETTINGS_FILE, SPARE_FILE].map(|name| Some(load(&dir.join(name)).ok()??.settings));
    spare.is_some() && spare == own
}

pub(super) fn write(dir: &Path, settings: &Settings) -> Result<()> {
    let (path, spare) = (dir.join(SETTINGS_FILE), dir.join(SPARE_FILE));
    let last = [&path, &spare].into_iter().filter_map(|path| load(path).ok()??.revision).max();
    let mut stored = Stored { checksum: None, revision: Some(last.unwrap_or(0).saturating_add(1)), settings: settings.clone() };
    // If the settings have no JSON form, the write reports that.
    stored.checksum = serde_json::to_value(&stored).ok().and_then(|value| value.as_object().map(checksum));
    files::write_json(&path, &stored, Lasting::Durable)?;
    // The change is made, so a full disk must not fail it now. But an outdated spare must not stay.
    Ok(files::write_json(&spare, &stored, Lasting::Durable).or_else(|_| files::remove_if_there(&spare))?)
}

fn load(path: &Path) -> ironpage_endpoint::Result<Option<Stored>> {
    let Some(fields) = files::read_json::<Map<String, Value>>(path)? else { return Ok(None) };
    let damaged = |why: String| EndpointError::Damaged { path: path.into(), why };
    let computed = checksum(&fields);
    let stored: Stored = serde_json::from_value(fields.into()).map_err(|error| damaged(error.to_string()))?;
    match stored.checksum {
        Some(noted) if noted != computed => {
            Err(damaged("its checksum is wrong (if you have edited it, remove that line)".into()))
        }
        _ => Ok(Some(stored)),
    }
}

/// Covers all other fields, also those of later releases. The order of fields and white space do not count.
fn checksum(fields: &Map<String, Value>) -> u32 {
    let mut others = Value::Object(fields.clone().into_iter().filter(|(name, _)| name != "checksum").collect());
    others.sort_all_objects();
    crc32c(others.to_string().as_bytes())
}
