//! Starts a branch's primary: finds the branch, wins a term, and fills a fresh data directory.

use super::{End, Primary, Supervisor};
use crate::api::{ApiCode, Kind};
use crate::beside::beside;
use crate::branch_files::{self, BranchFiles};
use crate::branch_watcher::BranchWatcher;
use crate::error::{Error, Result};
use crate::launcher::{self, Rule, Won};
use crate::paths::DataDir;
use crate::place::Place;
use crate::ticket::{Mode, SUBSCRIPTIONS_MARKER, Subscriptions, Ticket, marker_text};
use crate::wal::FirstSegment;
use crate::{basebackup, clean_stop, control, creation, library, log, postgres, settings, slots};
use ironpage_layout::Term;
use ironpage_layout::file::known::KnownFiles;
use ironpage_layout::file::slots::Owner;
use ironpage_layout::wire::ErrorCode;
use ironpage_storage_client::{Contacts, Identity};
use std::time::{Duration, Instant};

/// Settings for the command line of Postgres.
type Settings = Vec<(&'static str, String)>;

fn log_left(why: &str, settings: &[String]) {
    if !settings.is_empty() {
        log::write(log::Level::Info, &format!("{why}: {}", settings.join(", ")));
    }
}

impl Supervisor {
    pub(super) fn primary_round(&mut self, rule: Rule) -> Result<End> {
        let began = Instant::now();
        let place = self.find_branch()?;
        self.choose_server(&place)?;
        if self.state.timeline.replace(place.branch.id) != Some(place.branch.id) {
            // Terms of one timeline say nothing about those of another.
            self.record = self.record.after_term(Term(0));
            self.tell();
        }
        let Some((won, mut members)) = self.elect(&place, rule)? else {
            log::write(log::Level::Info, &format!("branch '{}' has got a new timeline during the election", place.branch.name));
            return Ok(End::Replaced);
        };
        let elected = began.elapsed();
        log::write(
            log::Level::Info,
            &format!("won term {} of branch '{}': WAL ends at {}", won.term, place.branch.name, won.start_lsn),
        );
        self.state.term = won.term.0;
        let data_dir = self.endpoint.paths.data_dir(won.term, &self.owner);
        self.clear_other_data_dirs(&data_dir);
        let Some(mut settings) = self.fill_data_dir(&place, &won, &mut members, &data_dir)? else {
            log::write(log::Level::Warn, &format!("branch '{}' was reset or restored during the start", place.branch.name));
            return Ok(End::Replaced);
        };
        self.remove_other_data_dirs(&data_dir);
        self.state.data_dir = Some(data_dir.path.clone());
        let backed_up = began.elapsed();
        // The ticket says how the walproposer counts these.
        settings.push(("ironpage.safekeepers", members.address_list()));
        let started = self.endpoint.check_port().and_then(|()| {
            let link = self.monitor.link(&self.endpoint, place.branch.id);
            postgres::start(&self.endpoint, &self.programs, &data_dir, settings, link)
        });
        // By now the data directory has the only copy of what the last stop kept.
        if let Some(Primary { identity, start, .. }) = self.primary.filter(|primary| started.is_err() && primary.took_over) {
            self.clean_stop(&data_dir, identity).keep(Some(start));
        }
        let child = started?;
        let is_ready = |ready: Instant| {
            let ms = |time: Duration| time.as_millis();
            log::write(
                log::Level::Info,
                &format!(
                    "ready after {} ms: election {}, base backup {}, postgres {}",
                    ms(ready - began),
                    ms(elected),
                    ms(backed_up - elected),
                    ms(ready - began - backed_up)
                ),
            );
        };
        let branch_watcher = BranchWatcher::start(&self.endpoint, &self.source, &place, &data_dir, members.expected.revision);
        self.watch(child, &data_dir, is_ready, || branch_watcher.stop_reason())
    }

    /// Finds the endpoint's branch. A reset or a restore may have put another timeline under its name.
    pub(super) fn find_branch(&mut self) -> Result<Place> {
        let mut attempts = 0;
        loop {
            // The branch may have been renamed.
            self.endpoint = (self.source)()?;
            match self.place() {
                Err(error) if error.may_pass() => self.wait_out(&error, &mut attempts)?,
                Err(Error::Api { code: ApiCode::NotFound, .. }) => return Err(Error::BranchGone(self.endpoint.branch.clone())),
                done => return done,
            }
        }
    }

    /// Looks the branch up by its name. If there is none, takes the timeline of the last round: no endpoint hears of a
    /// rename over HTTP.
    fn place(&self) -> Result<Place> {
        match (self.find(&self.endpoint.branch), self.state.timeline.or(self.replayed.map(|(timeline, _)| timeline))) {
            (Err(Error::Api { code: ApiCode::NotFound, .. }), Some(timeline)) => match self.find(&timeline.to_string())? {
                // After a restore, the old timeline is a backup, and no longer the branch.
                place if matches!(place.branch.kind, Kind::Backup | Kind::Archive) => {
                    Err(Error::BranchGone(self.endpoint.branch.clone()))
                }
                place => Ok(place),
            },
            (found, _) => found,
        }
    }

    /// Tries until it wins a term, and says what is missing. Also returns the newest members that it has heard of. `None` if
    /// the branch has another timeline by now, as after `safekeeper abandon`. The old one may never have a quorum again.
    fn elect(&mut self, place: &Place, rule: Rule) -> Result<Option<(Won, Contacts)>> {
        let (mut attempts, mut known) = (0, None);
        loop {
            match self.try_elect(place, rule, &mut known) {
                Ok(Some(elected)) => return Ok(Some(elected)),
                // The members have changed, which is no failure.
                Ok(None) => {}
                Err(Error::NoQuorum { .. } | Error::Endpoint(_)) if self.is_replaced(place) => return Ok(None),
                Err(error @ (Error::NoQuorum { .. } | Error::Endpoint(_))) => {
                    self.wait_out_unless_gone(&error, place, &mut attempts)?
                }
                Err(error) if error.may_pass() => self.wait_out(&error, &mut attempts)?,
                Err(error) => return Err(error),
            }
            if known.is_none() {
                self.refresh_roster();
            }
        }
    }

    fn is_replaced(&self, place: &Place) -> bool {
        self.place().is_ok_and(|now| now.branch.id != place.branch.id)
    }

    /// One attempt. `known` carries the members from each attempt to the next.
    fn try_elect(&mut self, place: &Place, rule: Rule, known: &mut Option<Contacts>) -> Result<Option<(Won, Contacts)>> {
        let members = match known {
            Some(members) => {
                self.refresh(place, members);
                members
            }
            None => known.insert(creation::members(&self.endpoint, place)?),
        };
        let won = launcher::elect(&place.branch.name, members, place.identity(), rule, &mut self.record, Some(&self.signals))?;
        Ok(won.map(|won| (won, members.clone())))
    }

    /// Takes in what the roster and the branch's record say now, as far as they can be read. Returns whether anything was new.
    fn refresh(&mut self, place: &Place, members: &mut Contacts) -> bool {
        let before = members.clone();
        let recorded = creation::present(&self.endpoint, place).and_then(|branch| creation::contacts(&self.endpoint, &branch));
        if let Some(recorded) = recorded.ok().filter(|it| it.expected.revision >= members.expected.revision) {
            members.expected = recorded.expected;
        }
        self.refresh_roster();
        members.addresses = self.endpoint.roster.addresses();
        *members != before
    }

    fn refresh_roster(&mut self) {
        if let Ok(now) = (self.source)() {
            self.endpoint.roster = now.roster;
        }
    }

    /// Pauses after a failed attempt, or returns an error if the branch no longer exists.
    fn wait_out_unless_gone(&mut self, error: &Error, place: &Place, attempts: &mut u32) -> Result<()> {
        if let Err(gone @ Error::BranchGone(_)) = creation::present(&self.endpoint, place) {
            return Err(gone);
        }
        self.wait_out(error, attempts)
    }

    /// Tries until the data directory is complete, and says what is missing. `None` if the branch has another timeline by now.
    fn fill_data_dir(
        &mut self,
        place: &Place,
        won: &Won,
        members: &mut Contacts,
        data_dir: &DataDir,
    ) -> Result<Option<Settings>> {
        let mut attempts = 0;
        loop {
            match self.try_fill_data_dir(place, won, members, data_dir) {
                Err(Error::Daemon(ironpage_storage_client::Error::Remote { peer, source }))
                    if source.code == ErrorCode::Fenced =>
                {
                    return Err(Error::Fenced(format!("{peer}: {source}")));
                }
                // Commits exist after the end of the safekeepers' WAL. Only an operator can mend that.
                Err(Error::Daemon(error)) if error.code() == Some(ErrorCode::Exists) => return Err(Error::Daemon(error)),
                Err(Error::Interrupted) => return Err(Error::Interrupted),
                Err(error) => self.wait_out_unless_gone(&error, place, &mut attempts)?,
                done => return done,
            }
        }
    }

    fn try_fill_data_dir(
        &mut self,
        place: &Place,
        won: &Won,
        members: &mut Contacts,
        data_dir: &DataDir,
    ) -> Result<Option<Settings>> {
        let (lsn, system_id, identity) = (won.start_lsn, place.branch.system_id, place.identity());
        data_dir.create()?;
        basebackup::create_tree(data_dir, self.programs.major)?;
        let fetch = || basebackup::fetch(&self.endpoint.present_pageserver(), identity, won.term, lsn, data_dir);
        let mut segment = FirstSegment::create(data_dir, lsn, Vec::new())?;
        let peers_of = |members: &Contacts| {
            // A safekeeper that took no part in the election may be silent.
            let mut peers = members.peers();
            peers.sort_by_key(|peer| !won.holders.contains(&peer.address));
            peers
        };
        let mut read = |members: &Contacts| segment.fill(&peers_of(members), identity, won.term);
        let (received, filled) = beside(|| library::install_beside(&self.endpoint, &self.programs, fetch), || read(members));
        let received = received?;
        // The pageserver has just confirmed that it owns the tenant. It may have been out of date when the round began.
        if self.place()?.branch.id != place.branch.id {
            return Ok(None);
        }
        filled.or_else(|error| if self.refresh(place, members) { read(members) } else { Err(error) })?;
        if !received.slots.is_empty() {
            segment.replace_if_damaged(&peers_of(members), identity, won.term, place.branch.start_lsn)?;
        }
        control::write(data_dir, &received, lsn, system_id, segment)?;
        let (owner, mut known) = (Owner { timeline: place.branch.id, copy: self.endpoint.copy }, received.files.clone());
        let slots = slots::restore(data_dir, &received.slots, owner, &mut known)?;
        let files = self.write_files(place, won, data_dir, known)?;
        let mut settings = postgres::settings_beside(&files, &received)?;
        settings.extend(postgres::decoding_settings(&files, &slots)?);
        let (marker, copy) = (files.text(SUBSCRIPTIONS_MARKER), self.endpoint.copy);
        // Releases up to 0.1 wrote no marker. Their endpoints have settings in the old place until the branch has them.
        let is_of_earlier_release =
            marker.is_none() && copy.is_none() && won.history.0.len() > 1 && self.endpoint.paths.auto_conf().exists();
        if is_of_earlier_release {
            files.add(SUBSCRIPTIONS_MARKER, &format!("{}\n", place.branch.id))?;
        }
        let is_own = marker.is_some_and(|id| id.trim() == marker_text(place.branch.id, copy)) || is_of_earlier_release;
        let needs_lease = self.endpoint.needs_lease();
        if needs_lease {
            self.wait_for_end_of_lease(won)?;
        }
        let ticket = Ticket {
            mode: Mode::Primary { term: won.term, history: won.history.clone(), voters: members.voters(), needs_lease },
            start_lsn: lsn,
            tenant: place.tenant,
            timeline: place.branch.id,
            system_id,
            subscriptions: if is_own { Subscriptions::Own } else { Subscriptions::Inherited },
            copy,
            followed: place.is_as_followed(&self.endpoint.api(), &data_dir.path)?,
            replica_xmin: place.branch.replicas.iter().filter_map(|replica| replica.xmin).min(),
        };
        ticket.write(&data_dir.path, &self.owner)?;
        let mut forks = received.forks;
        let took_over = self.clean_stop(data_dir, identity).take_over(lsn, &mut forks)?;
        forks.write(data_dir)?;
        self.primary = Some(Primary { identity, start: lsn, took_over });
        data_dir.hand_over()?;
        Ok(Some(settings))
    }

    /// A primary that is cut off answers queries until its lease ends, and would miss the commits of this one.
    fn wait_for_end_of_lease(&self, won: &Won) -> Result<()> {
        let left = || won.leased_until.checked_duration_since(Instant::now());
        if let Some(left) = left() {
            let text = format!("waiting {} ms, because an earlier primary may still have its read lease", left.as_millis());
            log::write(log::Level::Info, &text);
        }
        std::iter::from_fn(left).try_for_each(|left| self.pause(left))
    }

    pub(super) fn clean_stop<'a>(&'a self, data_dir: &'a DataDir, identity: Identity) -> clean_stop::Run<'a> {
        let (paths, pageserver) = (&self.endpoint.paths, self.endpoint.present_pageserver());
        clean_stop::Run { data_dir, paths, pageserver, identity, term: Term(self.state.term), signals: &self.signals }
    }

    /// Completes the files that belong to the branch. `received` came with the base backup.
    fn write_files<'a>(&self, place: &Place, won: &Won, data_dir: &'a DataDir, received: KnownFiles) -> Result<BranchFiles<'a>> {
        let (paths, timeline) = (&self.endpoint.paths, place.branch.id);
        let mut files = BranchFiles::new(data_dir, received);
        postgres::write_defaults(&mut files, data_dir)?;
        files.take_kept_settings(paths)?;
        if self.is_first_of_branch(place, won)? {
            let left = files.leave_out_settings(settings::is_of_a_machine)?;
            log_left("the branch does not take over settings that fit another machine", &left);
        }
        if let Some(last) = branch_files::last_primary(paths, timeline, &won.history) {
            files.take_unsaved(&last, &self.whole_dirs)?;
        }
        files.create_included_dirs()?;
        let left = files.leave_out_settings(|name| settings::is_among(name, &self.reset))?;
        log_left("left out of the branch's configuration, as asked for", &left);
        files.write_note(timeline, won.term)?;
        Ok(files)
    }

    /// Whether nobody has written to the branch yet, so that its files come from another branch. After a restore, they
    /// are its own.
    fn is_first_of_branch(&self, place: &Place, won: &Won) -> Result<bool> {
        let Some(ancestor) = place.branch.ancestor_id.filter(|_| won.history.0.len() == 1) else { return Ok(false) };
        Ok(!matches!(self.endpoint.api().ancestor(place.tenant, ancestor)?.kind, Kind::Backup | Kind::Archive))
    }
}
