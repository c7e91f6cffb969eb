//! Scrubs the objects of a clean stop. One checksum covers all parts of a bundle.

use super::{damaged, fault_of};
use crate::branches::Branches;
use crate::clean_stops::Stored;
use crate::layers::{Condition, examine};
use crate::mirror::MirrorError;
use crate::mirror::tenant::Mirror;
use ironpage_bucket::bundle::{Bundle, Part};
use ironpage_bucket::{Bytes, Put};
use ironpage_daemon::scrub::Outcome;
use ironpage_io::cores::on_helper;
use ironpage_layout::crc::{crc32c, crc32c_append};

impl Mirror {
    pub(super) async fn scrub_bundle(&self, branches: &Branches, bundle: Bundle) -> Result<Outcome, MirrorError> {
        let object =
            async |part: Part| Ok(examine(self.bucket(), &part.key(self.tenant), part.length(), async |_| Ok(())).await?);
        // The first bytes may have been damaged on their way.
        if fault(bundle, object).await?.is_none() {
            return Ok(Outcome::Intact);
        }
        let Some(why) = fault(bundle, object).await? else { return Ok(Outcome::Intact) };
        // The bucket keeps only the bundle that the disk has.
        let stored = branches.clean_stops().open(self.tenant, bundle.timeline).await?.filter(|it| it.bundle == bundle);
        let Some((stored, first)) = stored.zip(bundle.parts().next()) else { return Ok(Outcome::NotNeeded) };
        let subject = format!("{}: {}", self.problems.subject, self.url_of(&first.key(self.tenant)));
        if fault(bundle, async |part| read(&stored, part).await.map(Condition::Intact)).await?.is_some() {
            return Ok(damaged(format!(
                "{subject} is {why}, and so is the pageserver's copy. The branch's next start may lose its unlogged tables, and \
                 its next stop replaces the object"
            )));
        }
        let upload = async {
            for part in bundle.parts() {
                self.may_write()?;
                self.bucket().put(&part.key(self.tenant), read(&stored, part).await?, Put::Replace).await?;
            }
            Ok::<_, MirrorError>(())
        };
        Ok(match upload.await {
            Ok(()) => Outcome::Repaired(format!("{subject} was {why}, and is replaced with the pageserver's file")),
            Err(error) => damaged(format!("{subject} is {why}. The pageserver's file is intact, but its upload fails: {error}")),
        })
    }
}

async fn read(stored: &Stored, part: Part) -> Result<Bytes, MirrorError> {
    Ok(stored.read(part.range()).await?.to_vec().into())
}

async fn fault(
    bundle: Bundle,
    read: impl AsyncFn(Part) -> Result<Condition, MirrorError>,
) -> Result<Option<String>, MirrorError> {
    let mut crc = crc32c(&[]);
    for part in bundle.parts() {
        match read(part).await? {
            Condition::Intact(bytes) => crc = on_helper(async move || crc32c_append(crc, &bytes)).await,
            other => return Ok(fault_of(&other)),
        }
    }
    // A bundle ends with the checksum of the bytes before it.
    Ok((crc != crc32c_append(bundle.crc, &bundle.crc.to_le_bytes())).then(|| "damaged (its checksum is wrong)".into()))
}
