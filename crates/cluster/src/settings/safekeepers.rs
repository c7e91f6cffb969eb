//! What `cluster.json` says about the safekeepers.

use crate::error::{Error, Result};
use ironpage_endpoint::api::Member;
use ironpage_endpoint::port;
use ironpage_layout::NodeId;
use ironpage_layout::members::{COPIES_DEFAULT, MEMBERS_MAX, Members, Roster, Safekeeper, Zone};
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Set {
    /// The roster's serial.
    pub serial: u64,
    pub copies: usize,
    /// Ids are never used again, because a new safekeeper knows nothing of the promises that an earlier one made.
    next_id: Member,
    /// In the order of their ids.
    pub list: Vec<Entry>,
    /// Retired safekeepers without whose majority the branches may go on. Empty again once all have moved.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub abandoned: BTreeSet<Member>,
    #[serde(default, skip_serializing_if = "Paused::is_empty")]
    pub paused: Paused,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub id: Member,
    pub port_offset: u16,
    /// Decides which branches it gets. A replacement has the seat of its predecessor.
    pub seat: u64,
    pub role: Role,
    /// Whether it has ever answered. From then on it may have made promises, so its directory is never created again.
    pub was_ready: bool,
    /// The directory that `--data-dir` had us make. The cluster's directory has a link to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outside: Option<PathBuf>,
    /// Only in an installed cluster, where `port_offset` means nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    #[serde(default, with = "text::option", skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A command is starting it, or was killed while it did. It has never been in the roster.
    Reserved,
    /// It was added, and does not have all its branches yet.
    Joining,
    Staying,
    /// It is in the roster until its branches have moved.
    Leaving,
    /// It has left the roster. Its directory stays until nothing names it.
    Retired,
}

/// The writers that `abandon` has stopped. They start again once nothing is being abandoned.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Paused {
    pub endpoints: BTreeSet<String>,
    /// By tenant.
    pub followers: BTreeSet<String>,
}

impl Paused {
    pub fn is_empty(&self) -> bool {
        self.endpoints.is_empty() && self.followers.is_empty()
    }
}

impl Role {
    pub(crate) fn stays(self) -> bool {
        matches!(self, Role::Joining | Role::Staying)
    }

    pub(crate) fn is_in_roster(self) -> bool {
        self.stays() || self == Role::Leaving
    }

    pub fn word(self) -> &'static str {
        match self {
            Role::Reserved => "reserved",
            Role::Joining => "joining",
            Role::Staying => "staying",
            Role::Leaving => "leaving",
            Role::Retired => "retired",
        }
    }
}

impl Set {
    /// Safekeepers 1 to 3, of which none has run yet. Their port offsets are their ids.
    pub(crate) fn founding() -> Set {
        let entry = |offset: u16| {
            let id = Member::from(offset);
            Entry {
                id,
                port_offset: offset,
                seat: id,
                role: Role::Staying,
                was_ready: false,
                outside: None,
                address: None,
                zone: None,
            }
        };
        Set { serial: 1, copies: COPIES_DEFAULT, next_id: 4, list: (1..=3).map(entry).collect(), ..Set::default() }
    }

    /// The safekeepers of an installed cluster.
    pub(crate) fn of_roster(roster: &Roster) -> Set {
        let entry = |it: &Safekeeper| {
            let role = if it.is_leaving { Role::Leaving } else { Role::Staying };
            Entry {
                id: it.id.0,
                port_offset: 0,
                seat: it.seat,
                role,
                was_ready: true,
                outside: None,
                address: Some(it.address),
                zone: it.zone,
            }
        };
        let mut list: Vec<_> = roster.safekeepers.iter().map(entry).collect();
        list.sort_by_key(|entry| entry.id);
        let (next_id, abandoned) =
            (list.last().map_or(1, |last| last.id.saturating_add(1)), roster.abandoned.ids().map(|id| id.0));
        Set {
            serial: roster.serial,
            copies: roster.copies,
            next_id,
            list,
            abandoned: abandoned.collect(),
            paused: Paused::default(),
        }
    }

    /// Says why the set cannot be used, if `cluster.json` was edited. Port offsets must lie below `ports`.
    pub fn check(&self, ports: u16) -> std::result::Result<(), String> {
        let is_valid = |entry: &Entry| (1..self.next_id).contains(&entry.id) && entry.port_offset < ports;
        if !self.list.iter().all(is_valid) || !self.list.is_sorted_by(|a, b| a.id < b.id) {
            return Err(format!("its safekeepers need ascending ids below next_id, and port offsets below {ports}"));
        }
        if ![3, 5].contains(&self.copies) || self.abandoned.len() > MEMBERS_MAX {
            return Err(format!("it needs 3 or 5 copies, and at most {MEMBERS_MAX} abandoned safekeepers"));
        }
        self.roster(port::address).check().map_err(|error| error.to_string())
    }

    /// `address` gives the address of a port offset.
    pub(crate) fn roster(&self, address: impl Fn(u16) -> SocketAddr) -> Roster {
        let line = |entry: &Entry| Safekeeper {
            id: NodeId(entry.id),
            address: entry.address.unwrap_or_else(|| address(entry.port_offset)),
            seat: entry.seat,
            zone: entry.zone,
            is_leaving: entry.role == Role::Leaving,
        };
        let abandoned: Members = self.abandoned.iter().copied().map(NodeId).collect();
        Roster { serial: self.serial, copies: self.copies, safekeepers: self.in_roster().map(line).collect(), abandoned }
    }

    pub(crate) fn in_roster(&self) -> impl Iterator<Item = &Entry> {
        self.list.iter().filter(|entry| entry.role.is_in_roster())
    }

    pub(crate) fn staying(&self) -> Vec<Member> {
        self.list.iter().filter(|entry| entry.role.stays()).map(|entry| entry.id).collect()
    }

    pub(crate) fn with_role(&self, role: Role) -> Vec<Entry> {
        self.list.iter().filter(|entry| entry.role == role).cloned().collect()
    }

    pub fn get(&self, id: Member) -> Option<&Entry> {
        self.list.iter().find(|entry| entry.id == id)
    }

    /// Finds the safekeeper that a user named. `None` if it has left the cluster, and an error if there never was one.
    pub fn find(&self, id: Member) -> Result<Option<Entry>> {
        if id >= self.next_id {
            let there = names(self.in_roster().map(|entry| &entry.id));
            return Err(Error::Refused(format!("there is no {}; the cluster has {there}", name(id))));
        }
        Ok(self.get(id).cloned())
    }

    /// The safekeeper that stays in the seat of one that does not.
    pub(crate) fn successor(&self, of: &Entry) -> Option<&Entry> {
        self.list.iter().find(|entry| entry.seat == of.seat && entry.id != of.id && entry.role.stays())
    }

    /// The leaving safekeeper that `of` is replacing.
    pub(crate) fn predecessor(&self, of: &Entry) -> Option<&Entry> {
        self.list.iter().rev().find(|entry| entry.seat == of.seat && entry.id < of.id && entry.role == Role::Leaving)
    }

    pub(crate) fn update(&mut self, id: Member, change: impl FnOnce(&mut Entry)) {
        self.list.iter_mut().find(|entry| entry.id == id).map(change);
    }

    pub(crate) fn next_id(&self) -> Member {
        self.next_id
    }

    /// Takes the next id for a new safekeeper. Without a `seat`, it gets one that no other has had.
    pub(crate) fn reserve(&mut self, port_offset: u16, seat: Option<u64>, outside: Option<PathBuf>) -> Entry {
        let id = self.next_id;
        let entry = Entry {
            id,
            port_offset,
            seat: seat.unwrap_or(id),
            role: Role::Reserved,
            was_ready: false,
            outside,
            address: None,
            zone: None,
        };
        self.next_id = id.saturating_add(1);
        self.list.push(entry.clone());
        entry
    }

    /// Whether no change is under way.
    pub(crate) fn is_settled(&self) -> bool {
        self.list.iter().all(|entry| entry.role == Role::Staying) && self.abandoned.is_empty() && self.paused.is_empty()
    }
}

pub(crate) fn name(id: Member) -> String {
    format!("safekeeper-{id}")
}

/// `safekeeper-1, safekeeper-2`.
pub fn names<'a>(ids: impl IntoIterator<Item = &'a Member>) -> String {
    ids.into_iter().map(|id| name(*id)).collect::<Vec<_>>().join(", ")
}

/// The ids with `separator` between them.
pub fn joined<'a>(ids: impl IntoIterator<Item = &'a Member>, separator: &str) -> String {
    ids.into_iter().map(Member::to_string).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Safekeeper 4 is replacing 3, and 5 has replaced the abandoned 2.
    const PINNED: &str = r#"{"serial":7,"copies":3,"next_id":7,"list":[
        {"id":1,"port_offset":1,"seat":1,"role":"staying","was_ready":true},
        {"id":2,"port_offset":2,"seat":2,"role":"retired","was_ready":true},
        {"id":3,"port_offset":3,"seat":3,"role":"leaving","was_ready":true},
        {"id":4,"port_offset":6,"seat":3,"role":"staying","was_ready":true,"outside":"/disk/safekeeper-4"},
        {"id":5,"port_offset":2,"seat":2,"role":"joining","was_ready":true},
        {"id":6,"port_offset":7,"seat":6,"role":"reserved","was_ready":false}],
        "abandoned":[2],"paused":{"endpoints":["main"],"followers":[]}}"#;

    fn pinned() -> Set {
        serde_json::from_str(PINNED).unwrap()
    }

    #[test]
    fn the_json_format_is_stable_and_yields_the_safekeeper_list() {
        let set = pinned();
        assert_eq!(serde_json::to_string(&set).unwrap(), PINNED.split_whitespace().collect::<String>());
        assert_eq!(set.check(100), Ok(()));
        assert_eq!(
            set.roster(|offset| port::address(100 + offset)).to_string(),
            "serial 7\ncopies 3\nsafekeeper 1 127.0.0.1:101\nsafekeeper 3 127.0.0.1:103 leaving\n\
             safekeeper 4 127.0.0.1:106 seat 3\nsafekeeper 5 127.0.0.1:102 seat 2\nabandoned 2\n"
        );
        let entry = |id| set.get(id).unwrap();
        assert_eq!((set.successor(entry(3)), set.successor(entry(2))), (Some(entry(4)), Some(entry(5))));
        assert_eq!((set.predecessor(entry(4)), set.predecessor(entry(5))), (Some(entry(3)), None));
    }

    #[test]
    fn ids_are_not_used_again() {
        let mut set = Set::founding();
        assert_eq!(set.reserve(6, None, None).id, 4);
        set.list.pop();
        assert_eq!((set.find(4).unwrap(), set.reserve(6, None, None).id), (None, 5));
        assert!(set.find(6).unwrap_err().to_string().contains("the cluster has safekeeper-1, safekeeper-2, safekeeper-3"));
    }

    #[test]
    fn an_edited_set_is_checked() {
        let edits: [fn(&mut Set); 7] = [
            |set| *set = Set::default(),
            |set| set.copies = 5,
            |set| set.next_id = 6,
            |set| set.list[0].port_offset = 100,
            |set| set.list[0].port_offset = 6,
            |set| set.list[1].id = 1,
            |set| set.abandoned = (7..30).collect(),
        ];
        for (number, edit) in edits.into_iter().enumerate() {
            let mut set = pinned();
            edit(&mut set);
            assert!(set.check(100).is_err(), "edit {number}");
        }
    }
}
