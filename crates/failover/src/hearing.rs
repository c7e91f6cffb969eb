//! Tracks which peers are silent. A machine that was frozen or cut off blames nobody for that time.

use crate::message::Testimony;
use crate::{Absence, Beat, FRESH, Group, MISSED_AFTER, MachineId, Reply, Time};
use std::collections::BTreeMap;
use std::time::Duration;

const RESTART_TIME: Duration = Duration::from_secs(120);
/// The machines get a new group within this time of each other.
const SETTINGS_TIME: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Peer {
    called_at: Option<Time>,
    reply: Option<(Time, Reply)>,
    excused_until: Time,
    is_able: bool,
}

impl Peer {
    /// When both directions have last worked.
    fn heard_at(&self) -> Option<Time> {
        self.called_at.min(self.reply.as_ref().map(|(at, _)| *at))
    }

    fn is_heard(&self, now: Time) -> bool {
        self.heard_at().is_some_and(|at| now < at + FRESH)
    }
}

pub(crate) struct Hearing {
    own: MachineId,
    peers: BTreeMap<MachineId, Peer>,
    /// Since then, this process has run without a pause, and has heard a majority of the voters.
    alert_since: Time,
    looked_at: Time,
}

impl Hearing {
    pub fn new(own: MachineId, group: &Group, now: Time) -> Hearing {
        Hearing { own, peers: group.peers_of(own).map(|id| (id, Peer::default())).collect(), alert_since: now, looked_at: now }
    }

    pub fn regroup(&mut self, group: &Group, now: Time) {
        let new = || Peer { excused_until: now + SETTINGS_TIME, ..Peer::default() };
        self.peers = group.peers_of(self.own).map(|id| (id, self.peers.remove(&id).unwrap_or_else(new))).collect();
    }

    /// Call this before every other use.
    pub fn look(&mut self, group: &Group, now: Time) {
        let heard = group.voters.iter().filter(|id| self.hears(**id, now)).count();
        if now >= self.looked_at + FRESH || heard < group.majority() {
            self.alert_since = now;
        }
        self.looked_at = now;
    }

    pub fn note_beat(&mut self, from: MachineId, beat: &Beat, now: Time) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        (peer.called_at, peer.is_able) = (Some(now), beat.is_able);
        peer.excused_until = match beat.absence {
            Some(Absence::Restart) => now + RESTART_TIME,
            Some(Absence::UntilBack) => Time::MAX,
            // An agent starts before its relay, so the excuse lasts until the machine also answers.
            None if peer.is_heard(now) => peer.excused_until.min(now + MISSED_AFTER),
            None => peer.excused_until,
        };
    }

    pub fn note_reply(&mut self, from: MachineId, reply: Reply, now: Time) {
        self.peers.entry(from).and_modify(|peer| peer.reply = Some((now, reply)));
    }

    pub fn hears(&self, machine: MachineId, now: Time) -> bool {
        machine == self.own || self.peers.get(&machine).is_some_and(|peer| peer.is_heard(now))
    }

    pub fn is_able(&self, machine: MachineId, now: Time) -> bool {
        self.peers.get(&machine).is_some_and(|peer| peer.is_able && peer.is_heard(now))
    }

    pub fn is_excused(&self, machine: MachineId, now: Time) -> bool {
        self.peers.get(&machine).is_some_and(|peer| now < peer.excused_until)
    }

    pub fn heard_at(&self, machine: MachineId) -> Option<Time> {
        self.peers.get(&machine)?.heard_at()
    }

    /// Whether this machine has listened for long enough to miss another.
    pub fn is_alert(&self, now: Time) -> bool {
        now >= self.alert_since + MISSED_AFTER
    }

    /// The current replies of the other voters.
    pub fn replies<'a>(&'a self, group: &'a Group, now: Time) -> impl Iterator<Item = (MachineId, &'a Reply)> {
        let current = move |id: &MachineId| self.peers.get(id).filter(|peer| peer.is_heard(now))?.reply.as_ref();
        group.voters.iter().filter_map(move |id| Some((*id, &current(id)?.1)))
    }

    pub fn testimony(&self, now: Time) -> Testimony {
        let unheard = self.peers.iter().filter(|(_, peer)| !peer.is_heard(now));
        let is_missed = |peer: &Peer| {
            self.is_alert(now) && now >= peer.excused_until && peer.heard_at().is_none_or(|at| now >= at + MISSED_AFTER)
        };
        Testimony {
            missed: unheard.clone().filter(|(_, peer)| is_missed(peer)).map(|(id, _)| *id).collect(),
            unheard: unheard.map(|(id, _)| *id).collect(),
        }
    }
}
