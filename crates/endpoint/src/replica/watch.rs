//! Asks a replica's safekeepers how far WAL is committed, so that the replica knows its lag.
//!
//! Only a majority can say that there is nothing new, because each has a member that takes part in every commit. The safekeeper that
//! sends the replica's WAL may be cut off from the primary, and so may the pageserver.

use super::Progress;
use ironpage_layout::NodeId;
use ironpage_storage_client::wal::commit_lsn;
use ironpage_storage_client::{Identity, Peer};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

const ASK_EVERY: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(2);

/// Has a thread for each safekeeper, so that a silent one delays no other. They end when this is dropped.
pub(super) struct Watch {
    identity: Identity,
    progress: Arc<Progress>,
    running: BTreeMap<(NodeId, SocketAddr), Sender<()>>,
}

impl Watch {
    pub fn new(identity: Identity, progress: &Arc<Progress>) -> Watch {
        Watch { identity, progress: progress.clone(), running: BTreeMap::new() }
    }

    /// From now on, asks exactly these safekeepers.
    pub fn follow(&mut self, safekeepers: &[(NodeId, Peer)]) {
        let mut before = std::mem::take(&mut self.running);
        for (node, peer) in safekeepers {
            let key = (*node, peer.address);
            let running = before.remove(&key).unwrap_or_else(|| self.start(*node, peer.clone()));
            self.running.insert(key, running);
        }
    }

    fn start(&self, node: NodeId, peer: Peer) -> Sender<()> {
        let (identity, progress, (running, stopped)) = (self.identity, self.progress.clone(), channel());
        std::thread::spawn(move || {
            while stopped.recv_timeout(ASK_EVERY) == Err(RecvTimeoutError::Timeout) {
                let asked_at = Instant::now();
                // A failure shows as lag.
                if let Ok(lsn) = commit_lsn(&peer, identity, PATIENCE) {
                    progress.note_answer(node.0, lsn, asked_at);
                }
            }
        });
        running
    }
}
