//! `ironpage layers --check`: verifies the files that a branch reads. It goes to the disk and the bucket itself, so it also
//! works while the pageserver is stopped.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::manifest::read_manifest;
use crate::{bucket, catalogue, daemons, installed, recover};
use ironpage_bucket::Bytes;
use ironpage_endpoint::api::BranchState;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::progress;
use ironpage_layout::bucket::Item;
use ironpage_layout::layer::manifest::{Manifest, TimelineRecord};
use ironpage_layout::layer::{self, LAYERS_NAME, LayerError, LayerRecord};
use ironpage_s3::Location;
use memmap2::Mmap;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

type Checked = std::result::Result<(), LayerError>;

#[derive(Default, Serialize)]
pub struct Report {
    pub files: u64,
    pub bytes: u64,
    /// Number of layers that were read from the bucket, because only it has them.
    pub only_in_bucket: u64,
    /// For each damaged or missing file, its path and what is wrong.
    pub damaged: Vec<String>,
    /// The least favourable finding among the damaged files.
    #[serde(skip)]
    copies: Copies,
}

/// What the bucket has of a damaged file.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Copies {
    #[default]
    Intact,
    NotIntact,
    NoBucket,
    Unreadable,
}

/// Checks the branch's own files, and those of the branches that it reads from.
pub fn verify(cluster: &Cluster, tenant: &str, branch: &str) -> Result<Report> {
    let (mut report, mut seen, mut next) = (Report::default(), BTreeSet::new(), Some(directory(cluster, tenant, branch)?));
    while let Some(dir) = next.filter(|dir| seen.insert(dir.clone())) {
        let manifest = read_manifest(&dir)?;
        let mut absent = Vec::new();
        for record in &manifest.layers {
            match check_file(&dir.join(LAYERS_NAME).join(record.file_name()), &manifest, record) {
                Err(error) if error.is_not_found() => {
                    absent.push((record, error));
                    continue;
                }
                Err(error) => report.add_damaged(cluster, &manifest.timeline, record, &error),
                Ok(()) => {}
            }
            (report.files, report.bytes) = (report.files + 1, report.bytes + record.file_length);
        }
        if !absent.is_empty() {
            report.add_absent(cluster, &dir, absent)?;
        }
        next = manifest.base.map(|base| dir.with_file_name(base.timeline.to_string()));
    }
    Ok(report)
}

impl Report {
    /// What to do about the damaged files. It mentions deleting the branch only if the bucket is known to have no intact copy.
    pub fn advice(&self) -> String {
        const GIVE_UP: &str = "the damaged parts are lost: save what can still be read before you delete the branch";
        match self.copies {
            // A recovery of the whole directory would also depend on the bucket's other objects, which were not checked.
            Copies::Intact => {
                "The bucket has an intact copy of each, so nothing is lost: `ironpage scrub` repairs them while the cluster runs. \
                 Or run `ironpage down`, overwrite each file with the object that is named above, and run `ironpage up`"
                    .into()
            }
            Copies::NotIntact => format!(
                "Overwrite the files that have no intact copy from a backup, and restart. If their first upload has never finished, \
                 the pageserver can rebuild them from WAL: run `ironpage down`, move the pageserver's directory away, and run \
                 `ironpage up`. Keep that directory until this check passes for every branch. If neither is possible, {GIVE_UP}"
            ),
            Copies::NoBucket => format!("Overwrite them from a backup, and restart. Without a backup, {GIVE_UP}"),
            Copies::Unreadable => "The bucket may have intact copies: run this check again once it can be read".into(),
        }
    }

    /// Reads the bucket's copy, because nothing else shows whether it is intact. It may be a hard link to the damaged file, but a
    /// link may also be left from a former bucket. And the damage may be older than the upload.
    fn add_damaged(&mut self, cluster: &Cluster, timeline: &TimelineRecord, record: &LayerRecord, error: &Error) {
        // Each request to a store that is down takes long, so the first failure ends them.
        if self.copies == Copies::Unreadable {
            return self.damaged.push(error.to_string());
        }
        let read = |location: Location| Ok((check_object(&location, timeline, record)?, object_url(&location, timeline, record)));
        let (copies, finding) = match installed::bucket_location(cluster).and_then(|location| location.map(read).transpose()) {
            Ok(Some((Some(Ok(())), url))) => (Copies::Intact, format!("the bucket has an intact copy: {url}")),
            Ok(Some(_)) => (Copies::NotIntact, "the bucket has no intact copy".into()),
            Ok(None) => (Copies::NoBucket, "the cluster has no bucket".into()),
            Err(error) => (Copies::Unreadable, format!("the bucket's copy cannot be checked: {error}")),
        };
        self.copies = self.copies.max(copies);
        self.damaged.push(format!("{error}; {finding}"));
    }

    /// A layer that is not on the disk must be intact in the bucket, unless compaction has replaced it meanwhile.
    fn add_absent(&mut self, cluster: &Cluster, dir: &Path, absent: Vec<(&LayerRecord, Error)>) -> Result<()> {
        let (timeline, location) = (read_manifest(dir)?.timeline, installed::bucket_location(cluster)?);
        if location.is_some() {
            let bytes = progress::bytes(absent.iter().map(|(record, _)| record.file_length).sum());
            progress::line(&format!("reading {bytes} of layers from the bucket, because they are not on the disk"));
        }
        for (record, error) in absent {
            let read = |location| Ok::<_, Error>(check_object(location, &timeline, record)?.map(|checked| (location, checked)));
            let damage = match location.as_ref().map(read).transpose()?.flatten() {
                Some((location, checked)) => {
                    self.only_in_bucket += 1;
                    checked.err().map(|why| format!("{}: {why}; only the bucket has it", object_url(location, &timeline, record)))
                }
                None if is_named(&read_manifest(dir)?, record) => Some(format!("{error}; the bucket does not have it either")),
                None => continue,
            };
            if let Some(damage) = damage {
                self.damaged.push(damage);
                self.copies = self.copies.max(if location.is_some() { Copies::NotIntact } else { Copies::NoBucket });
            }
            (self.files, self.bytes) = (self.files + 1, self.bytes + record.file_length);
        }
        Ok(())
    }
}

fn directory(cluster: &Cluster, tenant: &str, branch: &str) -> Result<PathBuf> {
    let mut all =
        catalogue::branches(cluster)?.into_iter().filter(|found| found.tenant == tenant && found.state == BranchState::Active);
    let named = branch_in_words(tenant, branch);
    let found = all.find(|found| found.name == branch || found.id.to_string() == branch);
    let Some(id) = found.map(|found| found.id) else {
        recover::refuse_if_unrecovered(cluster, tenant)?;
        return Err(Error::Refused(format!("there is no {named}: `ironpage status` lists the branches")));
    };
    let owner = cluster.map().and_then(|map| Some(map.find(tenant)?.placement().owner.0));
    let local = daemons::local_pageservers(cluster);
    if let Some(owner) = owner.filter(|owner| local.iter().all(|daemon| daemon.id != *owner)) {
        return Err(Error::Refused(format!(
            "the files of {named} are on pageserver-{owner}, whose directory this command does not know: `ironpage tenant move {tenant} \
             --to {}` brings them here",
            daemons::pageserver(cluster).id
        )));
    }
    for pageserver in local.into_iter().filter(|daemon| owner.is_none_or(|owner| owner == daemon.id)) {
        let tenants = fs::read_dir(&pageserver.dir).at("list", &pageserver.dir)?.flatten();
        if let Some(dir) = tenants.map(|tenant| tenant.path().join(id.to_string())).find(|dir| dir.is_dir()) {
            return Ok(dir);
        }
    }
    Err(Error::Refused(format!(
        "the pageserver has no directory {id} for {named}: after `ironpage restart`, it uses the copy in the bucket"
    )))
}

fn is_named(manifest: &Manifest, record: &LayerRecord) -> bool {
    manifest.layers.iter().any(|layer| layer.id(&manifest.timeline) == record.id(&manifest.timeline))
}

fn check_file(path: &Path, manifest: &Manifest, record: &LayerRecord) -> Result<()> {
    let file = File::open(path).at("open", path)?;
    // SAFETY: a layer file never changes once a manifest names it. It is only unlinked, which leaves the mapping valid.
    let mapped = unsafe { Mmap::map(&file) }.at("map", path)?;
    // With this, a failing disk gives an error here instead of a SIGBUS later (MADV_POPULATE_READ, madvise(2)).
    if !mapped.is_empty() {
        mapped.advise(memmap2::Advice::PopulateRead).at("read", path)?;
    }
    check_bytes(&manifest.timeline, record, &mapped).map_err(|error| Error::Refused(format!("{}: {error}", path.display())))
}

/// `None` if the bucket does not have the layer.
fn check_object(location: &Location, timeline: &TimelineRecord, record: &LayerRecord) -> Result<Option<Checked>> {
    let key = Item::layer(timeline.timeline, record).key(timeline.tenant);
    let check = async |bytes: Bytes| check_bytes(timeline, record, &bytes);
    bucket::run(async { Ok(location.open()?.get_checked(&key, record.file_length, check).await?) })
}

fn object_url(location: &Location, timeline: &TimelineRecord, record: &LayerRecord) -> String {
    format!("{}/{}", location.url, Item::layer(timeline.timeline, record).key(timeline.tenant))
}

fn check_bytes(timeline: &TimelineRecord, record: &LayerRecord, bytes: &[u8]) -> Checked {
    record.decode_header(timeline, bytes).and_then(|_| layer::check(bytes)).map(drop)
}
