//! Shares the safekeeper list through the cluster map. `ironpage_map::SafekeeperList` has the rules.

use super::Placements;
use crate::branches::BranchError;
use crate::pool::Pool;
use ironpage_daemon::{info, warn};
use ironpage_io::futures::race;
use ironpage_io::spawn;
use ironpage_io::time::timeout;
use ironpage_layout::NodeId;
use ironpage_layout::members::Roster;
use ironpage_map::{Edit, Map, SafekeeperList};
use ironpage_map_store::ReplicaError;
use std::rc::Rc;
use std::time::Duration;

/// Time between two looks at the reason why there is no list yet.
const LOOK_PERIOD: Duration = Duration::from_secs(1);

impl Placements {
    /// Call this with each read of this pageserver's own file.
    pub fn set_own_roster(&self, roster: Roster) {
        self.shared.own_roster.set_if_changed(Some(Rc::new(roster)));
    }

    /// Keeps `pool` at the cluster's list from now on. Returns once it has safekeepers.
    pub async fn supply(&self, pool: &Pool) {
        let mut said = String::new();
        self.update(pool);
        while pool.addresses().is_empty() {
            let why = self.why_no_list();
            if std::mem::replace(&mut said, why) != said {
                warn!("this pageserver waits for the safekeeper list: {said}");
            }
            let _ = timeout(LOOK_PERIOD, self.changed()).await;
            self.update(pool);
        }
        let (placements, pool) = (self.clone(), pool.clone());
        drop(spawn(async move {
            let file = &placements.shared.own_roster;
            loop {
                placements.update(&pool);
                race(placements.changed(), file.changed(file.version())).await;
            }
        }));
    }

    fn update(&self, pool: &Pool) {
        if let Some(roster) = self.map().roster_for(self.node(), self.shared.own_roster.get().as_deref()) {
            pool.set(roster.clone());
        }
    }

    fn why_no_list(&self) -> String {
        match self.replica().failure() {
            Some(ReplicaError::Lost { .. }) if !self.has_map() => self.no_map_in_words(),
            Some(error) => error.to_string(),
            None if self.has_map() => "the cluster map has none yet. Run `ironpage restart` on the pageserver host".into(),
            None => format!("{} has not answered yet", self.replica().store_name()),
        }
    }

    /// The edit that writes this pageserver's file into the map, if that is due.
    pub(super) fn publication(&self, map: &Map) -> Option<Edit> {
        map.publication(self.node(), &*self.shared.own_roster.get()?)
    }

    /// The pageserver on the pageserver host, if the map names one, and it is not this one.
    pub(crate) fn other_host(&self) -> Option<NodeId> {
        self.map().safekeepers().map(|list| list.source).filter(|source| *source != self.node())
    }

    /// Makes this pageserver's file the one that counts.
    pub(crate) async fn become_source(&self) -> Result<(), BranchError> {
        let none = || BranchError::Conflict {
            why: "this pageserver has no safekeeper list of its own: set `roster`, and not `shared_roster`".into(),
        };
        let own = SafekeeperList { source: self.node(), roster: Roster::clone(&*self.shared.own_roster.get().ok_or_else(none)?) };
        let decide = |map: &Map| match map.safekeepers() {
            Some(list) if list.source == own.source => Ok(Vec::new()),
            Some(list) if !list.yields_to(&own.roster) => {
                let why = format!(
                    "the safekeeper list of pageserver {} differs from the cluster's, and has no higher serial. Write these lines into \
                     its file: {}",
                    own.source,
                    list.in_words()
                );
                Err(BranchError::Conflict { why })
            }
            _ => Ok(vec![Edit::Safekeepers(own.clone())]),
        };
        self.replica().change(decide).await?;
        info!("all pageservers now use this one's safekeeper list");
        Ok(())
    }

    pub(crate) fn roster_problem(&self) -> Option<String> {
        let (map, file) = (self.map(), self.shared.own_roster.get()?);
        let list @ SafekeeperList { source, .. } = map.safekeepers().filter(|list| list.ignores(self.node(), &file))?;
        if *source == self.node() {
            return Some(format!(
                "its safekeeper list has gone back to serial {}, so the pageservers ignore it, but commands and endpoints do not. Write these \
                 lines into the file, or give it a higher serial: {}",
                file.serial,
                list.in_words()
            ));
        }
        Some(format!(
            "its safekeeper list differs from that of pageserver {source}, and is ignored. Edit the list only on the pageserver host, and \
             run `ironpage safekeeper list --wait` there. On other machines, remove the setting `roster` and restart the pageserver"
        ))
    }
}
