//! Starts a read-only endpoint on a snapshot of its branch, and holds that snapshot.

use super::{End, Supervisor};
use crate::error::Result;
use crate::lease::{self, Renewal};
use crate::place::Place;
use crate::specification::Point;
use crate::{log, postgres, readonly};
use std::time::Instant;

impl Supervisor {
    pub(super) fn read_only_round(&mut self, point: Point) -> Result<End> {
        let began = Instant::now();
        let (mut place, mut renewal) = self.lease(point)?;
        self.choose_server(&place)?;
        let data_dir = self.endpoint.paths.read_only_data_dir(&self.owner);
        self.keep_last_settings();
        self.remove_other_data_dirs(&data_dir);
        let mut attempts = 0;
        let prepared = loop {
            match readonly::prepare(&self.endpoint, &self.programs, &place, &data_dir, &self.reset) {
                // The snapshot expired while the pageserver was away.
                Err(_) if renewal.is_gone() => (place, renewal) = self.lease(point)?,
                Err(error) => self.wait_out(&error, &mut attempts)?,
                Ok(prepared) => break prepared,
            }
        };
        self.state.data_dir = Some(data_dir.path.clone());
        let backed_up = began.elapsed();
        self.endpoint.check_port()?;
        let link = self.monitor.link(&self.endpoint, place.branch.id);
        let child = postgres::start(&self.endpoint, &self.programs, &data_dir, prepared.settings, link)?;
        let is_ready = |ready: Instant| {
            let (lsn, all, first) = (point.lsn, (ready - began).as_millis(), backed_up.as_millis());
            log::write(
                log::Level::Info,
                &format!("ready after {all} ms, read-only at {lsn}: base backup {first}, postgres {}", all - first),
            );
        };
        self.watch(child, &data_dir, is_ready, || renewal.is_gone().then_some("its snapshot is gone"))
    }

    /// Returns the snapshot that this endpoint reads, and renews it from now on.
    fn lease(&mut self, point: Point) -> Result<(Place, Renewal)> {
        let mut attempts = 0;
        loop {
            let found = lease::obtain(&self.endpoint, point).and_then(|snapshot| self.find(&snapshot.name));
            match found {
                Err(error) if error.may_pass() => self.wait_out(&error, &mut attempts)?,
                done => {
                    let place = done?;
                    let renewal = Renewal::start(&self.endpoint, &place.branch);
                    return Ok((place, renewal));
                }
            }
        }
    }

    /// Deletes the snapshot. If that fails, the snapshot expires by itself.
    pub(super) fn release_lease(&self) {
        if self.endpoint.point().is_none() || self.endpoint.confinement.is_some() {
            return;
        }
        if let Err(error) = lease::release(&self.endpoint) {
            log::write(log::Level::Warn, &format!("cannot delete the snapshot, which expires by itself: {error}"));
        }
    }
}
