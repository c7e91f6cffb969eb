//! `ironpage encryption`: makes and changes the key file, which the pageservers follow, and shows how far they are.

use crate::cluster::Cluster;
use crate::daemons::ANSWER_TIMEOUT;
use crate::error::{Error, Result};
use crate::{bucket, installed};
use ironpage_bucket::encryption::Authentic;
use ironpage_bucket::owner::HEARTBEATS;
use ironpage_endpoint::api::Api;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::progress;
use ironpage_io::futures::try_join_all;
use ironpage_layout::bucket::{Item, Name, Owner};
use ironpage_s3::{KeyFile, Location};
use ironpage_storage_api::bucket::{Encryption, Status as BucketStatus};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The most tenants that an error names.
const NAMED_MAX: usize = 3;
/// The most tenants whose keyrings are read at once.
const READS_MAX: usize = 16;

/// Where the operator keeps a copy of the key file.
pub enum Saving<'a> {
    File(&'a Path),
    /// The caller passes the text on.
    Output(&'a dyn Fn(&str) -> Result<()>),
}

/// The output of `encryption status --json`.
#[derive(Serialize)]
pub struct Status {
    /// `None` without encryption, and if the pageservers have a systemd credential.
    pub key_file: Option<PathBuf>,
    /// The label of the file's key that wraps, and those of the keys that only unwrap.
    pub wrapping_key: Option<String>,
    pub old_keys: Vec<String>,
    pub tenants: Vec<Tenant>,
    /// The remaining work, in whole sentences. Empty once all objects are encrypted, and need only `wrapping_key`.
    pub pending: Vec<String>,
    /// The problems that stop the pageservers' work in the bucket.
    pub problems: Vec<String>,
}

#[derive(Serialize)]
pub struct Tenant {
    pub id: String,
    pub name: String,
    pub encryption: Option<Encryption>,
}

/// The key file exists only once its copy is saved. Returns the key's label.
pub fn create_key(path: &Path, saving: &Saving<'_>) -> Result<String> {
    let (path, keys) = (std::path::absolute(path).at("find", path)?, KeyFile::generate());
    if path.symlink_metadata().is_ok() {
        return Err(Error::Refused(format!(
            "{} exists, and may be the only key of a bucket: choose another file, or use `ironpage encryption rotate`",
            path.display()
        )));
    }
    refuse_beside_data(&path)?;
    let dir = path.parent().unwrap_or(&path);
    tempfile::tempfile_in(dir).at("create a file in", dir)?;
    save(&keys, &path, saving)?;
    let created = create(&path, keys.secret_text().as_bytes());
    // The copy of a key that nothing uses would be in the way of the next attempt.
    if let (Saving::File(copy), false) = (saving, created.is_ok() || path.exists()) {
        let _ = fs::remove_file(copy);
    }
    created?;
    Ok(keys.label())
}

/// A pageserver does not follow a key file that lacks its key, because that may be another cluster's. Vault's keys are not in the file.
pub fn check_before_rotation(cluster: &Cluster, path: &Path) -> Result<()> {
    match keys_only_in_memory(cluster) {
        Some(why) if KeyFile::read(path)?.is_local() => Err(Error::Refused(format!(
            "nothing was changed, because {why}, and it does not follow a file that lacks their wrapping key. Put the saved copy of \
             {} back. Without one, save the data with pg_dump before the pageserver stops",
            path.display()
        ))),
        _ => Ok(()),
    }
}

/// Puts a new key first in the file. Returns its label.
pub fn rotate(path: &Path, saving: Option<&Saving<'_>>) -> Result<String> {
    let path = fs::canonicalize(path).at("find", path)?;
    let mut keys = KeyFile::read(&path)?;
    keys.rotate();
    match saving {
        Some(saving) => save(&keys, &path, saving)?,
        None if keys.is_local() => {
            return Err(Error::Refused("a restore will need the new key: add --save-to FILE, or --save-to - to print it".into()));
        }
        None => {}
    }
    let rewritten = rewrite(&path, &keys);
    // The copy of a key that nothing uses would be in the way of the next attempt.
    if let Some(Saving::File(copy)) = saving
        && KeyFile::read(&path).is_ok_and(|present| present.label() != keys.label())
        && rewritten.is_err()
    {
        let _ = fs::remove_file(copy);
    }
    rewritten.map(|()| keys.label())
}

/// Takes the old keys out of the file, once no tenant needs them. Returns their labels.
pub fn retire(cluster: &Cluster, path: &Path) -> Result<Vec<String>> {
    let path = fs::canonicalize(path).at("find", path)?;
    let mut keys = KeyFile::read(&path)?;
    let (old, bucket) = (keys.old_labels(), bucket_status(cluster)?);
    if old.is_empty() {
        return Ok(old);
    }
    let mut waiting = waiting_for(cluster, &bucket, Some(&keys.label()))?;
    // A lost keyring that is put back needs its old key.
    waiting.extend(bucket.problems.first().map(|problem| format!("the bucket has a problem: {problem}")));
    if !waiting.is_empty() {
        let why = waiting.join("; ");
        return Err(Error::Refused(format!(
            "the old keys may still be needed: {why}. `ironpage encryption status` shows the progress"
        )));
    }
    check_stored_keyrings(cluster, &bucket, &keys.label())?;
    keys.retire();
    rewrite(&path, &keys).map(|()| old)
}

/// The pageservers report what the store had at their last listing. It may have lost a keyring since then.
fn check_stored_keyrings(cluster: &Cluster, status: &BucketStatus, label: &str) -> Result<()> {
    // The store's credentials may be a systemd credential, which only the pageservers get.
    let store = match (Location { key_file: None, ..location(cluster)? }).open() {
        Ok(store) => store,
        Err(error) => {
            progress::line(&format!(
                "warning: the keyrings in the bucket are not read again: {error}. `ironpage scrub` reads them"
            ));
            return Ok(());
        }
    };
    bucket::run(async {
        for some in status.tenants.chunks(READS_MAX) {
            let stored = try_join_all(some.iter().map(|tenant| store.stored_wrapping_key(tenant.id))).await?;
            if let Some((tenant, _)) = some.iter().zip(stored).find(|(_, stored)| stored.as_deref() != Some(label)) {
                return Err(Error::Refused(format!(
                    "the old keys may still be needed: the bucket has lost the new keyring of tenant '{}'. `ironpage scrub` uploads \
                     it again",
                    tenant.name
                )));
            }
        }
        Ok(())
    })
}

/// Refuses to stop pageservers that could not use the keys again. One that does not answer may need the restart.
pub(crate) fn check_before_restart(cluster: &Cluster) -> Result<()> {
    let refused = |why: String| Error::Refused(format!("nothing was restarted, because {why}"));
    if let Some(why) = unusable_key_file(cluster)? {
        return Err(refused(why));
    }
    keys_only_in_memory(cluster).map_or(Ok(()), |why| Err(refused(format!("{why}: `ironpage status` says what to do"))))
}

/// A stop is never refused, because a shutdown of the machine could not wait.
pub fn warn_before_stop(cluster: &Cluster) {
    if let Ok(Some(why)) = unusable_key_file(cluster) {
        progress::line(&format!("warning: {why}. Put the saved copy back before the next start"));
    }
    if let Some(why) = keys_only_in_memory(cluster) {
        progress::line(&format!("warning: {why}. After this stop, the objects are unreadable until the wrapping key is back"));
    }
}

fn unusable_key_file(cluster: &Cluster) -> Result<Option<String>> {
    let path = installed::bucket_location(cluster)?.and_then(|location| location.key_file);
    Ok(path
        .and_then(|path| KeyFile::read(&path).err())
        .map(|error| format!("no pageserver starts without its key file: {error}")))
}

fn keys_only_in_memory(cluster: &Cluster) -> Option<String> {
    let bucket = Api::with_patience(cluster.pageserver_http(), ANSWER_TIMEOUT).bucket().ok()??;
    let tenants = bucket.tenants.into_iter().filter(|tenant| tenant.encryption.as_ref().is_some_and(|it| it.is_only_in_memory));
    let names = Vec::from_iter(tenants.map(|tenant| tenant.name));
    (!names.is_empty()).then(|| format!("only the pageserver's memory has the data keys of {}", some_tenants(&names)))
}

/// The file that the settings name, unless `given` names another.
pub fn key_file(cluster: &Cluster, given: Option<&Path>) -> Result<PathBuf> {
    given.map(PathBuf::from).or(installed::bucket_location(cluster)?.and_then(|location| location.key_file)).ok_or_else(|| {
        Error::Refused(
            "the cluster's settings name no key file. docs/operations/encryption.md says how to encrypt the bucket; with a systemd \
             credential, name the file that it is made from with --key-file"
                .into(),
        )
    })
}

pub fn status(cluster: &Cluster) -> Result<Status> {
    let (key_file, bucket) = (installed::bucket_location(cluster)?.and_then(|it| it.key_file), bucket_status(cluster)?);
    let keys = key_file.as_deref().map(KeyFile::read).transpose()?;
    let wrapping_key = keys.as_ref().map(KeyFile::label);
    let mut pending = waiting_for(cluster, &bucket, wrapping_key.as_deref())?;
    let labels = BTreeSet::from_iter(bucket.tenants.iter().filter_map(|it| it.encryption.as_ref()?.wrapping_key.as_ref()));
    if wrapping_key.is_none() && labels.len() > 1 {
        pending.push("the tenants have different wrapping keys, so some pageserver may still have an old credential".into());
    }
    let unencrypted: u64 = bucket.tenants.iter().filter_map(|tenant| tenant.encryption.as_ref()?.unencrypted_bytes).sum();
    pending.extend((unencrypted > 0).then(|| format!("{} are still to be encrypted", progress::bytes(unencrypted))));
    pending.extend(bucket.purging.iter().map(|id| {
        format!("the bucket still has objects of the deleted tenant {id}, which also wait while one of its safekeepers is down")
    }));
    let tenants = bucket.tenants.into_iter().map(|it| Tenant { id: it.id.to_string(), name: it.name, encryption: it.encryption });
    let mut tenants = Vec::from_iter(tenants);
    tenants.sort_by(|one, other| one.name.cmp(&other.name));
    let old_keys = keys.iter().flat_map(KeyFile::old_labels).collect();
    Ok(Status { key_file, wrapping_key, old_keys, tenants, pending, problems: bucket.problems })
}

/// Writes one object to the new file `out`. Fails if its encryption, or a layer's checksums, show damage. `key` may be spelled as the
/// store lists it.
pub fn decrypt(location: &Location, key: &str, out: &Path) -> Result<()> {
    let below = key.strip_prefix(&location.url).unwrap_or(key).trim_start_matches('/');
    let key = below.strip_suffix(ironpage_bucket::encryption::SUFFIX).unwrap_or(below);
    let missing =
        || Error::Refused(format!("{} has no object {key}: give a name like tenants/TENANT/TIMELINE/wal/SEGMENT", location.url));
    let out = std::path::absolute(out).at("find", out)?;
    if let Some(dir) = enclosing(&out, is_bucket) {
        return Err(Error::Refused(format!("{} is a bucket, which must get no plaintext: choose another place", dir.display())));
    }
    let bytes = bucket::run(async {
        let bucket = location.open()?;
        let listed = bucket.list(key).await?.into_iter().find(|object| object.key == key).ok_or_else(missing)?;
        match bucket.get_authentic(key, listed.length).await?.ok_or_else(missing)? {
            Authentic::Decrypted(bytes) => Ok(bytes),
            Authentic::Unencrypted(bytes) if seems_intact(key, &bytes, listed.length) => {
                progress::line(&format!(
                    "warning: {key} is not encrypted, so damage may go unnoticed: `ironpage scrub` checks it"
                ));
                Ok(bytes)
            }
            _ => Err(Error::Refused(format!("{key} is damaged: `ironpage scrub` repairs it if a good copy exists"))),
        }
    })?;
    create(&out, &bytes)
}

fn seems_intact(key: &str, bytes: &[u8], listed_length: u64) -> bool {
    bytes.len() as u64 == listed_length
        && match Name::parse(key).map(|name| name.item) {
            Some(Item::Layer(..)) => ironpage_layout::layer::check(bytes).is_ok(),
            Some(Item::Wal(_, piece)) => piece.length() == listed_length,
            _ => true,
        }
}

pub fn location(cluster: &Cluster) -> Result<Location> {
    installed::bucket_location(cluster)?.ok_or_else(no_bucket)
}

fn no_bucket() -> Error {
    Error::Refused("the cluster has no bucket".into())
}

fn bucket_status(cluster: &Cluster) -> Result<BucketStatus> {
    cluster.api().bucket()?.ok_or_else(no_bucket)
}

/// Why some tenant may need another wrapping key than `label`, or has none.
fn waiting_for(cluster: &Cluster, bucket: &BucketStatus, label: Option<&str>) -> Result<Vec<String>> {
    if let Some(silent) = crate::status::bucket::silent_pageservers(bucket).next() {
        return Ok(vec![format!("{silent} does not answer")]);
    }
    let mut groups = BTreeMap::<_, Vec<String>>::new();
    for tenant in cluster.api().tenants()? {
        let state = match bucket.tenants.iter().find(|it| it.id == tenant.id).map(|it| it.encryption.as_ref()) {
            None => "no pageserver reports on",
            Some(None) => "the pageserver has no key file for",
            Some(Some(Encryption { wrapping_key: None, .. } | Encryption { unencrypted_bytes: None, .. })) => {
                "no keyring is open yet for"
            }
            Some(Some(it)) if label.is_some() && it.wrapping_key.as_deref() != label => "another key wraps the keyring of",
            Some(Some(it)) if !it.is_confirmed => "the bucket's grace period has not passed for the keyring of",
            Some(Some(_)) => continue,
        };
        groups.entry(state).or_default().push(tenant.name);
    }
    bucket.unrecovered.iter().for_each(|it| groups.entry("the recovery has not ended for").or_default().push(it.name.clone()));
    Ok(groups.into_iter().map(|(state, names)| format!("{state} {}", some_tenants(&names))).collect())
}

fn some_tenants(names: &[String]) -> String {
    let named = Vec::from_iter(names.iter().take(NAMED_MAX).map(|name| format!("'{name}'"))).join(", ");
    let more = Some(names.len().saturating_sub(NAMED_MAX)).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
    format!("tenant{} {named}{}", if names.len() > 1 { "s" } else { "" }, more.unwrap_or_default())
}

fn save(keys: &KeyFile, original: &Path, saving: &Saving<'_>) -> Result<()> {
    let copy = match saving {
        Saving::Output(print) => return print(&keys.secret_text()),
        Saving::File(copy) => std::path::absolute(copy).at("find", copy)?,
    };
    if place(&copy).is_some_and(|copy| Some(copy) == place(original)) {
        return Err(Error::Refused("--save-to names the key file itself: choose a place that outlives this machine".into()));
    }
    if copy.symlink_metadata().is_ok() {
        return Err(Error::Refused(format!(
            "{} exists, and may have a key that is still needed: choose a new file",
            copy.display()
        )));
    }
    refuse_beside_data(&copy)?;
    create(&copy, keys.secret_text().as_bytes())?;
    if KeyFile::read(&copy)? != *keys {
        return Err(Error::Refused(format!("{} does not have what was written to it: choose another disk", copy.display())));
    }
    let device = |path: &Path| Some(path.parent()?.metadata().ok()?.dev());
    if device(&copy) == device(original) {
        progress::line(&format!("warning: {} is on the key file's own disk: move it off this machine now", copy.display()));
    }
    Ok(())
}

fn place(path: &Path) -> Option<PathBuf> {
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}

fn is_bucket(dir: &Path) -> bool {
    [Owner::PREFIX, HEARTBEATS].iter().all(|it| dir.join(it).is_dir())
}

/// The nearest directory above `path` that is `such`.
fn enclosing(path: &Path, such: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    place(path)?.ancestors().skip(1).find(|dir| such(dir)).map(Path::to_path_buf)
}

fn refuse_beside_data(path: &Path) -> Result<()> {
    if let Some(dir) = enclosing(path, |dir| dir.join("cluster.json").is_file() || is_bucket(dir)) {
        return Err(Error::Refused(format!(
            "{} is a cluster's directory or a bucket, whose readers must not get the key: choose another place",
            dir.display()
        )));
    }
    Ok(())
}

fn create(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).at("create", path)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).inspect_err(|_| drop(fs::remove_file(path))).at("write", path)?;
    Ok(files::sync_parent(path)?)
}

/// Keeps the file's owner and mode, which let the pageserver read it.
fn rewrite(path: &Path, keys: &KeyFile) -> Result<()> {
    let (old, staged) = (fs::metadata(path).at("look at", path)?, path.with_added_extension("new"));
    files::replace(&staged, keys.secret_text().as_bytes(), 0o600, Lasting::Durable)?;
    let publish = || {
        std::os::unix::fs::chown(&staged, Some(old.uid()), Some(old.gid()))?;
        fs::set_permissions(&staged, fs::Permissions::from_mode(old.mode()))?;
        fs::rename(&staged, path)
    };
    publish().inspect_err(|_| drop(fs::remove_file(&staged))).at("replace", path)?;
    Ok(files::sync_parent(path)?)
}
