//! The connections that carry heartbeats: one to each peer's relay, and one from each peer. Each has a thread.

use super::{TICK, Watch};
use ironpage_agent_wire::link::{self, Link};
use ironpage_agent_wire::machines::{MachineId, Message, Relay};
use ironpage_agent_wire::{Code, Refusal};
use ironpage_failover::{BEAT_EVERY, MISSED_AFTER};
use std::io::{self, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

/// After a short outage, a new connection works sooner than TCP's next retransmission on the old one.
const REPLY_PATIENCE: Duration = Duration::from_millis(1500);

impl Watch {
    /// Returns once the machine is no peer any more.
    pub(super) fn call(&self, peer: MachineId) {
        loop {
            let (mut state, _) = self.state();
            let Some(contact) = state.settings.contacts.get(&peer).filter(|_| state.has_peer(self.own, peer)).cloned() else {
                state.peers.remove(&peer);
                return;
            };
            let (caller, host_since) = (state.caller.clone(), state.settings.host_since);
            drop(state);
            // The node learns of a failure from the silence.
            if let Some(it) = caller {
                let relay = Relay { machine: peer, name: contact.name, address: contact.relay, authority: it.authority.clone() };
                if let Ok((_, link)) =
                    Link::open(&relay, Some(&it.caller), Message::Heartbeats { host_since }, REPLY_PATIENCE, &|| false)
                {
                    let _ = self.send_beats(peer, host_since, link);
                }
            }
            std::thread::sleep(BEAT_EVERY / 2);
        }
    }

    /// A beat with news goes at once.
    fn send_beats(&self, peer: MachineId, host_since: u64, mut link: Link<'_>) -> io::Result<()> {
        let mut last = None;
        while self.is_peer(peer, host_since) {
            let (state, sent_at) = self.state();
            let beat = state.node.beat(sent_at);
            drop(state);
            if last.as_ref().is_none_or(|(at, last)| sent_at >= *at + BEAT_EVERY || beat != *last) {
                let (reply, (mut state, now)) = (link.exchange(&beat)?, self.state());
                state.node.note_reply(peer, reply, sent_at, now);
                state.peers.insert(peer, sent_at);
                last = Some((sent_at, beat));
            }
            std::thread::sleep(TICK);
        }
        Ok(())
    }

    fn is_peer(&self, machine: MachineId, host_since: u64) -> bool {
        let (state, _) = self.state();
        state.settings.host_since == host_since && state.has_peer(self.own, machine)
    }

    /// Returns the socket for the relay.
    pub fn accept(self: &Arc<Watch>, from: MachineId, host_since: u64) -> Result<UnixStream, Refusal> {
        if !self.is_peer(from, host_since) {
            return Err(Refusal::new(Code::Denied, "this machine takes no heartbeats from the caller"));
        }
        let (watch, unavailable) = (self.clone(), |error| Refusal::new(Code::Unavailable, error));
        let (ours, theirs) = UnixStream::pair().map_err(unavailable)?;
        std::thread::Builder::new()
            .spawn(move || watch.answer_beats(from, host_since, &ours))
            .map(|_| theirs)
            .map_err(unavailable)
    }

    fn answer_beats(&self, from: MachineId, host_since: u64, mut socket: &UnixStream) -> io::Result<()> {
        socket.set_read_timeout(Some(MISSED_AFTER))?;
        socket.set_write_timeout(Some(MISSED_AFTER))?;
        let mut lines = BufReader::new(socket);
        loop {
            let beat = link::read_line(&mut lines)?;
            // The sender may have lost its place while the read waited.
            if !self.is_peer(from, host_since) {
                return Ok(());
            }
            let (mut state, now) = self.state();
            let reply = state.node.answer(from, beat, now);
            drop(state);
            socket.write_all(&link::line_of(&reply)?)?;
        }
    }
}

impl super::State {
    fn has_peer(&self, own: MachineId, other: MachineId) -> bool {
        self.node.group().peers_of(own).any(|peer| peer == other)
    }
}
