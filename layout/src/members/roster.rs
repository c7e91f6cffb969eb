//! The roster: a text file that says which safekeepers a cluster shall use. The pageserver moves branches until it is true.
//!
//! ```text
//! serial 7
//! copies 3
//! safekeeper 1 127.0.0.1:25433
//! safekeeper 3 127.0.0.1:25435 leaving
//! safekeeper 4 127.0.0.1:25438 seat 3 zone rack-2
//! abandoned 2
//! ```
//!
//! `#` begins a comment. A safekeeper whose disk is lost has no line.

use super::{Addresses, MEMBERS_MAX, Members, Zone};
use crate::id::{NodeId, TimelineId};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// Number of safekeepers that keep each timeline, unless the roster says otherwise.
pub const COPIES_DEFAULT: usize = 3;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roster {
    /// Grows with each change, so that the writer can tell when a reader has seen it.
    pub serial: u64,
    /// Number of safekeepers that keep each timeline: 3 or 5.
    pub copies: usize,
    pub safekeepers: Vec<Safekeeper>,
    /// Lost safekeepers that the operator has given up, together with commits that only they had. A timeline or register goes on
    /// without a majority only if these were that majority.
    pub abandoned: Members,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Safekeeper {
    pub id: NodeId,
    pub address: SocketAddr,
    /// Decides which timelines it gets. A replacement takes the seat of its predecessor, so no other timeline moves.
    pub seat: u64,
    /// A safekeeper without a zone counts as a zone of its own.
    pub zone: Option<Zone>,
    /// It still answers, but is to keep nothing.
    pub is_leaving: bool,
}

/// Why a text is no roster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RosterError {
    #[error(
        "line {number} is '{line}'; write `serial N`, `copies 3`, `copies 5`, `safekeeper ID IP:PORT [seat N] [zone NAME] \
         [leaving]` or `abandoned ID...`"
    )]
    Line { number: usize, line: String },
    #[error("safekeeper {id} has the id or the address of another line")]
    Twice { id: NodeId },
    #[error("it names {found} safekeepers, and {MEMBERS_MAX} are possible")]
    TooMany { found: usize },
    #[error("{staying} of its safekeepers stay, and {copies} copies need {copies}")]
    TooFew { staying: usize, copies: usize },
}

impl Safekeeper {
    pub fn new(id: NodeId, address: SocketAddr) -> Safekeeper {
        Safekeeper { id, address, seat: id.0, zone: None, is_leaving: false }
    }
}

impl Roster {
    /// The roster of a new cluster. Its safekeepers have the ids from 1 on.
    pub fn founding(addresses: impl IntoIterator<Item = SocketAddr>) -> Roster {
        let safekeepers = (1..).zip(addresses).map(|(id, address)| Safekeeper::new(NodeId(id), address)).collect();
        Roster { serial: 0, copies: COPIES_DEFAULT, safekeepers, abandoned: Members::default() }
    }

    pub fn get(&self, id: NodeId) -> Option<&Safekeeper> {
        self.safekeepers.iter().find(|safekeeper| safekeeper.id == id)
    }

    pub fn addresses(&self) -> Addresses {
        self.safekeepers.iter().map(|safekeeper| (safekeeper.id, safekeeper.address)).collect()
    }

    pub fn has_zones(&self) -> bool {
        self.safekeepers.iter().any(|safekeeper| safekeeper.zone.is_some())
    }

    /// All that are not leaving. These keep the tenants' registers.
    pub fn staying(&self) -> Members {
        self.safekeepers.iter().filter(|safekeeper| !safekeeper.is_leaving).map(|safekeeper| safekeeper.id).collect()
    }

    /// The staying safekeepers, in the order in which a timeline prefers them. This is rendezvous hashing: a new safekeeper takes
    /// its share from each of the others, and nothing moves among those. Changing the hash would move every cluster's timelines.
    ///
    /// No zone gets a further copy while another one has fewer copies, and a safekeeper to spare.
    pub fn ranked(&self, timeline: TimelineId) -> Vec<Safekeeper> {
        let mix = |hash: u64, word: u64| {
            // SplitMix64's finaliser.
            let hash = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
            let hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
            hash ^ hash >> 31
        };
        let seed = timeline.0.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).fold(0, mix);
        let mut ranked: Vec<_> = self.safekeepers.iter().filter(|safekeeper| !safekeeper.is_leaving).copied().collect();
        ranked.sort_by_key(|safekeeper| (mix(seed, safekeeper.seat), safekeeper.id));
        let by_hash = ranked.clone();
        ranked.sort_by_key(|own| {
            by_hash.iter().take_while(|it| it.id != own.id).filter(|it| it.zone.is_some() && it.zone == own.zone).count()
        });
        ranked
    }

    /// The safekeepers that shall keep a timeline.
    pub fn wanted(&self, timeline: TimelineId) -> Members {
        self.ranked(timeline).iter().take(self.copies).map(|safekeeper| safekeeper.id).collect()
    }

    /// Takes in one line. `None` if it is wrong.
    fn take(&mut self, words: &[&str]) -> Option<()> {
        let id = |word: &&str| word.parse().ok().filter(|id| *id > 0).map(NodeId);
        match words {
            [] => {}
            ["serial", serial] => self.serial = serial.parse().ok()?,
            ["copies", copies @ ("3" | "5")] => self.copies = copies.parse().ok()?,
            ["abandoned", ids @ ..] => self.abandoned = Members::try_from_iter(ids.iter().map(id).collect::<Option<Vec<_>>>()?)?,
            ["safekeeper", node, address, rest @ ..] => {
                let plain = Safekeeper::new(id(node)?, address.parse().ok()?);
                let (seat, rest) =
                    if let ["seat", seat, rest @ ..] = rest { (seat.parse().ok()?, rest) } else { (plain.seat, rest) };
                let (zone, rest) =
                    if let ["zone", zone, rest @ ..] = rest { (Some(zone.parse().ok()?), rest) } else { (None, rest) };
                let is_leaving = matches!(rest, [] | ["leaving"]).then_some(!rest.is_empty())?;
                self.safekeepers.push(Safekeeper { seat, zone, is_leaving, ..plain });
            }
            _ => return None,
        }
        Some(())
    }

    pub fn check(&self) -> Result<(), RosterError> {
        if self.safekeepers.len() > MEMBERS_MAX {
            return Err(RosterError::TooMany { found: self.safekeepers.len() });
        }
        for (at, Safekeeper { id, address, .. }) in self.safekeepers.iter().enumerate() {
            if self.abandoned.has(*id) || self.safekeepers[..at].iter().any(|other| other.id == *id || other.address == *address)
            {
                return Err(RosterError::Twice { id: *id });
            }
        }
        match self.staying().len() {
            staying if staying < self.copies => Err(RosterError::TooFew { staying, copies: self.copies }),
            _ => Ok(()),
        }
    }
}

impl FromStr for Roster {
    type Err = RosterError;

    fn from_str(text: &str) -> Result<Roster, RosterError> {
        let mut roster = Roster::founding([]);
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
            let shown = || line.chars().take(100).flat_map(char::escape_default).collect();
            roster.take(&words).ok_or_else(|| RosterError::Line { number, line: shown() })?;
        }
        roster.check().map(|()| roster)
    }
}

impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "serial {}\ncopies {}", self.serial, self.copies)?;
        for Safekeeper { id, address, seat, zone, is_leaving } in &self.safekeepers {
            let seat = if *seat == id.0 { String::new() } else { format!(" seat {seat}") };
            let zone = zone.map(|zone| format!(" zone {zone}")).unwrap_or_default();
            writeln!(f, "safekeeper {id} {address}{seat}{zone}{}", if *is_leaving { " leaving" } else { "" })?;
        }
        if !self.abandoned.is_empty() {
            writeln!(f, "abandoned {}", self.abandoned.to_string().replace(',', ""))?;
        }
        Ok(())
    }
}
