//! `ironpage.launch`: tells the extension for which start the data directory was made. The extension removes the file
//! when the postmaster starts, so that no directory starts twice.

use crate::error::{AtPath, Result};
use crate::place::Place;
use crate::user::Owner;
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::{Lsn, TenantId, Term, TimelineId};
use std::io::Write;
use std::path::Path;

/// Name in the data directory.
const FILE: &str = "ironpage.launch";

/// What Postgres is started as.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mode {
    /// With a term that was won; the history ends with it. On a timeline without a membership, a majority of `voters` safekeepers
    /// commits, although the setting `ironpage.safekeepers` may have fewer addresses. With `None`, only a membership decides.
    Primary { term: Term, history: TermHistory, voters: Option<usize>, needs_lease: bool },
    /// A hot standby that stays where it starts.
    ReadOnly,
    /// A hot standby that follows the branch.
    Replica,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ticket {
    pub mode: Mode,
    /// End of the WAL that Postgres starts from; the checkpoint record is the first after it.
    pub start_lsn: Lsn,
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub system_id: u64,
    pub subscriptions: Subscriptions,
    /// See [`Specification::copy`](crate::Specification::copy).
    pub copy: Option<u32>,
    /// Whether the pages are as a followed server's WAL left them: see [`Place::is_as_followed`](crate::place::Place::is_as_followed).
    pub followed: bool,
    /// For a primary: the oldest xmin of the branch's replicas.
    pub replica_xmin: Option<u64>,
}

/// Whether the branch's subscriptions are its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subscriptions {
    Own,
    /// They came with the data of another branch or server, where the originals still work: the extension disables them.
    Inherited,
}

/// A file in the data directory with the id of the branch whose subscriptions are its own. The extension writes it
/// (compute-ext/shim/subscriptions.c). Like other files, it belongs to the branch.
pub const SUBSCRIPTIONS_MARKER: &str = "ironpage-subscriptions";

/// The text of [`SUBSCRIPTIONS_MARKER`], without its line break. In a copied cluster, the copy's number follows the id.
pub fn marker_text(timeline: TimelineId, copy: Option<u32>) -> String {
    copy.map_or_else(|| timeline.to_string(), |copy| format!("{timeline} {copy}"))
}

impl Ticket {
    /// For an endpoint that does not write. Subscriptions do not work in a standby.
    pub fn of_standby(mode: Mode, start_lsn: Lsn, place: &Place, followed: bool) -> Ticket {
        let (tenant, timeline, system_id) = (place.tenant, place.branch.id, place.branch.system_id);
        let subscriptions = Subscriptions::Own;
        Ticket { mode, start_lsn, tenant, timeline, system_id, subscriptions, copy: None, followed, replica_xmin: None }
    }

    fn text(&self) -> String {
        let mode = match &self.mode {
            Mode::Primary { term, history, voters, needs_lease } => {
                let voters = voters.map_or("unknown".to_string(), |count| count.to_string());
                let history: Vec<String> = history.0.iter().map(|(term, start)| format!("{term}:{start}")).collect();
                let lease = if *needs_lease { "lease=yes\n" } else { "" };
                format!("mode=primary\nterm={term}\nvoters={voters}\n{lease}history={}", history.join(","))
            }
            Mode::ReadOnly => "mode=read-only\nterm=0".to_string(),
            Mode::Replica => "mode=replica\nterm=0".to_string(),
        };
        let subscriptions = match self.subscriptions {
            Subscriptions::Own => "own",
            Subscriptions::Inherited => "inherited",
        };
        let followed = if self.followed { "followed=yes\n" } else { "" };
        let copy = self.copy.map(|copy| format!("copy={copy}\n")).unwrap_or_default();
        let xmin = self.replica_xmin.map(|xmin| format!("replica_xmin={xmin}\n")).unwrap_or_default();
        format!(
            "{mode}\nstart_lsn={}\ntenant={}\ntimeline={}\nsystem_id={}\nsubscriptions={subscriptions}\n{followed}{copy}{xmin}",
            self.start_lsn, self.tenant, self.timeline, self.system_id
        )
    }

    /// The file need not be durable: after a crash of the machine, the directory is never started again.
    pub fn write(&self, data_dir: &Path, owner: &Owner) -> Result<()> {
        let path = data_dir.join(FILE);
        let mut file = owner.create_file(&path)?;
        file.write_all(self.text().as_bytes()).at("write", &path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_what_the_extension_reads() {
        let history = TermHistory(vec![(Term(1), Lsn(0x1953000)), (Term(7), Lsn(0x1_0000_0028))]);
        let ticket = Ticket {
            mode: Mode::Primary { term: Term(7), history: history.clone(), voters: Some(3), needs_lease: false },
            start_lsn: Lsn(0x1_0000_0028),
            tenant: TenantId([0xab; 16]),
            timeline: TimelineId([1; 16]),
            system_id: 99,
            subscriptions: Subscriptions::Inherited,
            copy: None,
            followed: false,
            replica_xmin: None,
        };
        let rest = "start_lsn=1/28\ntenant=abababababababababababababababab\n\
            timeline=01010101010101010101010101010101\nsystem_id=99\nsubscriptions=inherited\n";
        assert_eq!(ticket.text(), format!("mode=primary\nterm=7\nvoters=3\nhistory=1:0/1953000,7:1/28\n{rest}"));
        let ticket = Ticket { mode: Mode::Primary { term: Term(7), history, voters: None, needs_lease: true }, ..ticket };
        assert!(ticket.text().contains("\nvoters=unknown\nlease=yes\n"));
        let ticket = Ticket { mode: Mode::ReadOnly, ..ticket };
        assert_eq!(ticket.text(), format!("mode=read-only\nterm=0\n{rest}"));
        assert!(Ticket { followed: true, ..ticket }.text().ends_with(&format!("{rest}followed=yes\n")));
    }
}
