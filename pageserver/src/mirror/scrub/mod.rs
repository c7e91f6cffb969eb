//! Reads the objects of all tenants again, and replaces a damaged one from the disk, from memory or from the safekeepers.
//!
//! An object without a good copy keeps its confirmation. Otherwise its tenant would get no further confirmed inventory, and the
//! safekeepers could never trim again.

mod bundles;
mod copies;
mod listed;
mod tracked;
mod wal;

pub(super) use listed::Losses;

use super::problems::Task;
use super::tenant::{Mirror, RETRY_MAX};
use super::{MirrorError, Mirrors};
use crate::branches::Branches;
use crate::layers::Condition;
use crate::scrub::{damaged, tenant_of};
use ironpage_bucket::bundle::Bundle;
use ironpage_bucket::encryption::keyrings_of;
use ironpage_bucket::{Error, Failure};
use ironpage_daemon::scrub::{Outcome, Walk};
use ironpage_io::time::timeout;
use ironpage_layout::bucket::{Item, Name};
use std::time::Duration;

/// A new mirror gets this long to claim its tenant and to list the objects.
const START_WAIT: Duration = Duration::from_secs(20);
/// A slower upload goes on, and a recheck finds its result.
const UPLOAD_WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Subject {
    Item(Item),
    Bundle(Bundle),
    Keyrings,
    /// The safekeepers' copies of the metadata.
    Copies,
}

impl Mirrors {
    pub async fn offer_objects(&self, branches: &Branches, walk: &Walk<'_>) {
        walk.expect(async { self.all().iter().map(|it| it.tracker.borrow().bytes() + it.wal.bytes()).sum() }).await;
        let unrecovered = branches.unrecovered();
        for tenant in unrecovered {
            walk.skip(
                Name::prefix_of(tenant.id),
                format!("tenant '{}' is not checked, because it is not recovered", tenant.name),
            );
        }
        let mut tenants = Vec::from_iter(branches.state().tenants().map(|tenant| tenant.id));
        tenants.sort();
        for tenant in tenants.into_iter().filter(|tenant| walk.wants(&Name::prefix_of(*tenant))) {
            let Some(mirror) = self.started(branches, tenant).filter(|mirror| mirror.is_here(branches)) else { continue };
            if let Err(why) = mirror.offer_objects(branches, walk).await
                && mirror.is_here(branches)
            {
                walk.skip(
                    Name::prefix_of(tenant),
                    format!("the objects of {} cannot be checked: {why}", mirror.problems.subject),
                );
            }
        }
        walk.leave_out(|key| tenant_of(key).is_some_and(|tenant| branches.is_elsewhere(tenant)));
    }
}

impl Mirror {
    fn is_here(&self, branches: &Branches) -> bool {
        branches.state().tenant(self.tenant).is_some() && !branches.is_elsewhere(self.tenant)
    }

    /// Ends at the first failure of the store, because each takes long.
    async fn offer_objects(&self, branches: &Branches, walk: &Walk<'_>) -> Result<(), String> {
        let is_ready = || self.tracker.borrow().current().next().is_some();
        let _ = timeout(START_WAIT.saturating_sub(self.started.elapsed()), self.wait_until(is_ready)).await;
        if !is_ready() {
            return Err(branches.mirrors().holdup(self.tenant).unwrap_or("its first upload has not begun".into()));
        }
        let (mut has_damage, mut lacks_layers) = (false, false);
        for (key, subject, length) in self.subjects(branches) {
            let mut failure = None;
            let check = async {
                let outcome = self.scrub(branches, subject, length).await;
                has_damage |= matches!(outcome, Ok(Outcome::Damaged { .. }));
                lacks_layers |= matches!((subject, &outcome), (Subject::Item(Item::Layer(..)), Ok(Outcome::NotNeeded)));
                let outcome = outcome.unwrap_or_else(|error| {
                    let message = format!("{}: {key} cannot be checked: {error}", self.problems.subject);
                    failure = Some(error);
                    if self.is_here(branches) { Outcome::Unchecked(message) } else { Outcome::NotNeeded }
                });
                if outcome == Outcome::NotNeeded && branches.is_elsewhere(self.tenant) { Outcome::Moved } else { outcome }
            };
            walk.check(key.clone(), length, check).await;
            match failure {
                None | Some(MirrorError::Wal(_) | MirrorError::Io(_)) => {}
                // The store may refuse single objects, such as those in an archive storage class.
                Some(MirrorError::Bucket(Error { failure: Failure::Refused(_), .. }))
                    if self.bucket().list(&key).await.is_ok() => {}
                Some(error) => return Err(error.to_string()),
            }
        }
        // Objects that wait for an upload have no findings of their own. This name comes after all keys.
        let uploads = async {
            // The uploads may have failed for a layer that was put back since.
            if !has_damage && !lacks_layers && self.problems.of_task(Task::Publish).is_some() {
                let _ = timeout(3 * RETRY_MAX, self.wait_until(|| !self.is_failing())).await;
            }
            // Damage is reported already, and may keep uploads from ending.
            let is_complete = has_damage || self.shared.lost.get() == 0 || self.wait_for_uploads(branches).await;
            self.report_listed_repairs(branches);
            match branches.mirrors().holdup(self.tenant).filter(|_| self.is_failing()) {
                _ if !self.is_here(branches) => Outcome::NotNeeded,
                Some(why) => Outcome::Unchecked(format!("the bucket may lack objects, because uploads fail: {why}")),
                None if is_complete => Outcome::NotNeeded,
                None => {
                    Outcome::Unchecked(format!("the bucket may lack objects of {}, whose uploads lag", self.problems.subject))
                }
            }
        };
        walk.check(Name::prefix_of(self.tenant) + "~", 0, uploads).await;
        Ok(())
    }

    /// A listing may find a loss before the pass does, and the object then looks like a new one. Returns whether all are uploaded.
    async fn wait_for_uploads(&self, branches: &Branches) -> bool {
        let is_due = |item: &Item| self.tracker.borrow().is_current(*item) && !self.tracker.borrow().is_there(*item);
        let due = Vec::from_iter(self.tracker.borrow().current().map(|(item, _)| item).filter(is_due));
        let has_wal = self.wal.caught_up();
        let is_done = || has_wal() && !due.iter().any(is_due) && self.tracker.borrow().complete().is_some();
        let _ = timeout(UPLOAD_WAIT, self.wait_until(|| is_done() || self.is_failing() || !self.is_here(branches))).await;
        is_done()
    }

    /// With their keys and lengths, in the order of the keys.
    fn subjects(&self, branches: &Branches) -> Vec<(String, Subject, u64)> {
        let (tracker, state) = (self.tracker.borrow(), branches.state());
        let wal = state
            .branches_of(self.tenant)
            .flat_map(|it| self.needed_wal(branches, it).into_iter().map(|piece| (it.timeline, piece)));
        let items = tracker.current().chain(wal.map(|(id, piece)| (Item::Wal(id, piece), piece.length())));
        let bundle = |it: Bundle| Some((it.parts().next()?.key(self.tenant), Subject::Bundle(it), it.length));
        let mut all = Vec::from_iter(items.map(|(item, length)| (item.key(self.tenant), Subject::Item(item), length)));
        all.extend(self.bundles.newest().into_iter().filter_map(bundle));
        all.extend(self.bucket().encrypts().then(|| (keyrings_of(self.tenant), Subject::Keyrings, 0)));
        all.push((Name::prefix_of(self.tenant) + "registers", Subject::Copies, 0));
        all.sort_by(|one, other| one.0.cmp(&other.0));
        all
    }

    async fn scrub(&self, branches: &Branches, subject: Subject, length: u64) -> Result<Outcome, MirrorError> {
        self.may_write()?;
        let reads_without_key = self.bucket().reads_without_key(self.tenant);
        let outcome = match subject {
            Subject::Item(Item::Wal(id, piece)) => Box::pin(self.scrub_wal(branches, id, piece)).await?,
            Subject::Item(Item::Layer(id, name)) => Box::pin(self.scrub_layer(branches, id, name)).await?,
            Subject::Item(item) => Box::pin(self.scrub_manifest(item, length)).await?,
            Subject::Bundle(bundle) => Box::pin(self.scrub_bundle(branches, bundle)).await?,
            Subject::Keyrings => Box::pin(self.scrub_keyrings()).await?,
            Subject::Copies => Box::pin(self.scrub_copies(branches)).await?,
        };
        // The tenant's next owner may have deleted the object.
        if matches!(outcome, Outcome::Damaged { .. }) && matches!(self.confirm_generation().await, Err(MirrorError::Superseded)) {
            return Err(MirrorError::Superseded);
        }
        let lacked_key = self.bucket().reads_without_key(self.tenant) != reads_without_key;
        Ok(match (outcome, self.unknown_key().filter(|_| lacked_key)) {
            (Outcome::Damaged { message, tables }, Some(cause)) => {
                Outcome::Damaged { message: format!("{message}. Also, {cause}"), tables }
            }
            (Outcome::Repaired(message), Some(_)) => Outcome::Repaired(format!("{message}. The likely cause is a lost keyring")),
            (outcome, _) => outcome,
        })
    }

    async fn scrub_keyrings(&self) -> Result<Outcome, MirrorError> {
        let subject = &self.problems.subject;
        Ok(match self.bucket().scrub_keys(self.tenant, self.shared.config.grace).await {
            Ok(_) if let Some(problem) = self.bucket().key_problem() => {
                damaged(format!("{subject}: its wrapping key is only in memory: {problem}. Put the saved copy of the file back"))
            }
            Ok(keys) if keys.is_empty() => Outcome::Intact,
            Ok(keys) => {
                let urls = Vec::from_iter(keys.iter().map(|key| self.url_of(key))).join(" and ");
                Outcome::Repaired(format!("{subject}: the keyring in {urls} was damaged or missing, and is stored again"))
            }
            Err(error @ Error { failure: Failure::NoKey(_), .. }) => damaged(format!("{subject}: a restore would fail: {error}")),
            Err(error) => {
                // The command refers to the status, which would otherwise lag by some seconds.
                let error = error.into();
                self.problems.begin_lasting(Task::Keys, &error);
                return Err(error);
            }
        })
    }

    pub(super) fn url_of(&self, key: &str) -> String {
        format!("{}/{key}", self.bucket().url().trim_end_matches('/'))
    }
}

/// `None` for an intact object.
fn fault_of(condition: &Condition) -> Option<String> {
    match condition {
        Condition::Intact(_) => None,
        Condition::Damaged { why, .. } => Some(format!("damaged ({why})")),
        Condition::Missing => Some("missing".into()),
    }
}
