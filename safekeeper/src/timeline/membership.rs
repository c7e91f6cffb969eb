//! A loaded timeline's part in a change of members.

use super::{Incoming, Timeline};
use crate::agreement;
use crate::error::Result;
use ironpage_consensus::ConnId;
use ironpage_daemon::cli::Address;
use ironpage_daemon::info;
use ironpage_layout::Term;
use ironpage_layout::members::{Announcement, Membership};
use ironpage_layout::wire::description::Description;
use ironpage_layout::wire::member::Report;
use std::rc::Rc;

/// Marks a timeline as being copied until it is dropped.
pub struct Copying<'a>(&'a Timeline);

impl Drop for Copying<'_> {
    fn drop(&mut self) {
        self.0.copying.set(false);
        self.0.moved.notify_all();
    }
}

impl Timeline {
    pub fn membership(&self) -> Membership {
        *self.acceptor.borrow().membership()
    }

    /// The safekeepers to ask for standings and for WAL.
    pub fn peers(&self) -> Vec<Address> {
        self.context.peers.of(&self.membership(), self.context.node)
    }

    /// Passes an announcement to the acceptor, which must not be busy. It answers `conn`.
    pub fn configure(self: &Rc<Timeline>, conn: ConnId, theirs: &Announcement) {
        let before = self.membership();
        self.acceptor.borrow_mut().locate(&self.context.peers.addresses(&theirs.membership));
        self.step(Incoming::default(), |acceptor, out| acceptor.configure(conn, theirs, out));
        if self.membership() != before {
            info!("timeline {}: kept by {}", self.properties.timeline, theirs.membership);
            self.agreement.members_changed();
        }
        // A recovery gives up if it knows no peer's address, which a restart forgets.
        if self.recovery().is_some() && !self.peers().is_empty() {
            self.recover();
        }
    }

    /// Stores an announced membership if it is newer. Returns once it is durable.
    pub async fn announce(self: &Rc<Timeline>, theirs: &Announcement) -> Result<()> {
        self.steady().await?;
        self.check_running()?;
        let ours = self.membership();
        if ours.revision == theirs.membership.revision && ours != theirs.membership {
            return Err(ironpage_consensus::Error::TwoMemberships { revision: ours.revision }.into());
        }
        self.context.peers.learn(&theirs.addresses);
        self.configure(ConnId::NOBODY, theirs);
        self.steady().await
    }

    /// Gives the acceptor the members' addresses, for its greetings.
    pub(super) fn locate_members(&self) {
        let addresses = self.context.peers.addresses(&self.membership());
        self.acceptor.borrow_mut().locate(&addresses);
    }

    /// Waits until the acceptor is not busy. Fails if that would take until there is room on the disk, or for ever.
    pub async fn steady(&self) -> Result<()> {
        while self.acceptor.borrow().busy() {
            self.check_answers()?;
            self.moved().await;
        }
        Ok(())
    }

    /// What is durable here, once nothing is changing.
    pub async fn report(&self) -> Result<Report> {
        loop {
            self.check_answers()?;
            if let Some(report) = self.acceptor.borrow().report() {
                return Ok(report);
            }
            self.moved().await;
        }
    }

    /// What a peer needs to know to copy this timeline.
    pub async fn describe(&self) -> Result<Description> {
        let standing = self.settled_standing().await?;
        Ok(Description {
            standing: agreement::to_wire(&standing),
            revision: standing.revision,
            create: (&self.properties).into(),
            history: self.acceptor.borrow().history().clone(),
        })
    }

    /// See [`ironpage_consensus::Acceptor::may_leave`].
    pub fn may_leave(&self, membership: &Membership) -> bool {
        self.acceptor.borrow().may_leave(membership)
    }

    /// See [`ironpage_consensus::Acceptor::holds_log_of`].
    pub fn holds_log_of(&self, term: Term) -> bool {
        self.acceptor.borrow().holds_log_of(term)
    }

    /// Whether the membership does not count this safekeeper, so that no commit can wait for it.
    pub fn is_newcomer(&self) -> bool {
        let membership = self.membership();
        membership.is_set() && !membership.has(self.context.node)
    }

    pub fn begin_copy(&self) -> Copying<'_> {
        self.copying.set(true);
        Copying(self)
    }

    /// Whether other tasks shall pull no WAL, because a copy is fetching the same. A member never depends on that one source.
    pub fn is_left_to_copy(&self) -> bool {
        self.copying.get() && self.is_newcomer()
    }
}
