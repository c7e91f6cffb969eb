//! The map, its changes, and its format.

use crate::node;
use crate::placement::Placement;
use crate::safekeepers::SafekeeperList;
use ironpage_layout::crc::crc32c;
use ironpage_layout::members::Zone;
use ironpage_layout::{NodeId, TenantId};
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::{fmt, str};

/// Format 2 adds the safekeeper list, and format 3 zones in that list. A map keeps the lowest format that can hold it, so pageservers can
/// be upgraded one at a time.
const FORMAT: u32 = 3;
const FORMAT_WITHOUT_ZONES: u32 = 2;
const FORMAT_WITHOUT_LIST: u32 = 1;
/// A pageserver keeps its copy of the map under this name in its directory.
pub const FILE_NAME: &str = "map.json";
/// Number of edits in one change. etcd takes 128 operations in a transaction by default (`--max-txn-ops`).
pub const EDITS_MAX: usize = 100;

/// Identifies one state of the map. Later states are greater.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Version {
    /// Grows with each rebuild.
    pub epoch: u32,
    /// Counts the changes since the last rebuild.
    pub serial: u64,
    /// A random number. A store that was put back from a backup repeats serials, and this tells them apart.
    pub stamp: u32,
}

/// The pageservers of a cluster, their tenants, and their safekeepers.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Map {
    pub version: Version,
    pageservers: BTreeMap<NodeId, Pageserver>,
    tenants: BTreeMap<TenantId, Tenant>,
    names: BTreeMap<String, TenantId>,
    safekeepers: Option<SafekeeperList>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pageserver {
    #[serde(with = "node")]
    pub id: NodeId,
    /// Where it serves pages, and the API.
    pub address: SocketAddr,
    pub http: SocketAddr,
    /// It gets no tenants and no secondaries.
    pub is_draining: bool,
    /// The same on the scheduler's word. An earlier release ignores this, and only chooses worse secondaries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    #[serde(default, with = "text::option", skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
}

impl Pageserver {
    pub fn takes_tenants(&self) -> bool {
        !self.is_draining && !self.has_failed
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenant {
    #[serde(with = "text")]
    pub id: TenantId,
    pub name: String,
    /// One for each range of slots. So far a tenant has a single range, with all slots.
    pub ranges: [Placement; 1],
}

/// Adds, replaces or removes one row.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Edit {
    Pageserver(Pageserver),
    PageserverGone(#[serde(with = "node")] NodeId),
    Tenant(Tenant),
    TenantGone(#[serde(with = "text")] TenantId),
    Safekeepers(SafekeeperList),
}

/// Takes the map from one version to the next, as a whole or not at all.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    pub base: Version,
    pub version: Version,
    pub edits: Vec<Edit>,
}

/// Why a text is no map, or why an edit does not fit.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MapError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has format {0}, and this release reads formats up to {FORMAT}")]
    Format(u32),
    #[error("its checksum is wrong")]
    Checksum,
    #[error("it has {0} twice")]
    Twice(String),
    #[error("tenant '{tenant}' is placed on pageserver {pageserver}, which the map does not have")]
    NoPageserver { tenant: String, pageserver: NodeId },
    #[error("a change is not for version {0}")]
    OtherBase(Version),
}

#[derive(Deserialize)]
struct Head {
    format: u32,
}

#[derive(Serialize, Deserialize)]
struct File<P, T> {
    format: u32,
    version: Version,
    pageservers: Vec<P>,
    tenants: Vec<T>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    safekeepers: Option<SafekeeperList>,
}

impl Map {
    pub fn new(version: Version, pageservers: Vec<Pageserver>, tenants: Vec<Tenant>) -> Result<Map, MapError> {
        let mut map = Map { version, ..Map::default() };
        for pageserver in pageservers {
            if map.pageservers.insert(pageserver.id, pageserver).is_some() {
                return Err(MapError::Twice(format!("pageserver {}", pageserver.id)));
            }
        }
        for tenant in tenants {
            if map.tenant(tenant.id).is_some() {
                return Err(MapError::Twice(format!("tenant {}", tenant.id)));
            }
            map.edit(&Edit::Tenant(tenant))?;
        }
        Ok(map)
    }

    pub fn with_safekeepers(self, safekeepers: Option<SafekeeperList>) -> Map {
        Map { safekeepers, ..self }
    }

    pub fn encode(&self) -> Vec<u8> {
        let (pageservers, tenants) = (self.pageservers().collect(), self.tenants().collect());
        let file =
            File { format: self.format(), version: self.version, pageservers, tenants, safekeepers: self.safekeepers.clone() };
        sealed(&serde_json::to_vec(&file).expect("a map has only numbers and text"))
    }

    /// Later formats must keep the checksum, so that damage is not taken for one of them.
    pub fn decode(bytes: &[u8]) -> Result<Map, MapError> {
        let (covered, end) = bytes.split_at(bytes.len().saturating_sub(end_of(&[]).len()));
        if end != end_of(covered).as_bytes() {
            return Err(MapError::Checksum);
        }
        Map::check_format(serde_json::from_slice::<Head>(bytes)?.format)?;
        let File { version, pageservers, tenants, safekeepers, .. } = serde_json::from_slice(bytes)?;
        Ok(Map::new(version, pageservers, tenants)?.with_safekeepers(safekeepers))
    }

    /// The lowest format that can hold this map.
    pub fn format(&self) -> u32 {
        self.safekeepers.as_ref().map_or(FORMAT_WITHOUT_LIST, format_with)
    }

    pub fn check_format(format: u32) -> Result<(), MapError> {
        if (FORMAT_WITHOUT_LIST..=FORMAT).contains(&format) { Ok(()) } else { Err(MapError::Format(format)) }
    }

    /// `None` if each pageserver reads the list from a file.
    pub fn safekeepers(&self) -> Option<&SafekeeperList> {
        self.safekeepers.as_ref()
    }

    pub fn pageservers(&self) -> impl Iterator<Item = &Pageserver> + Clone {
        self.pageservers.values()
    }

    pub fn pageserver(&self, id: NodeId) -> Option<&Pageserver> {
        self.pageservers.get(&id)
    }

    pub fn tenants(&self) -> impl Iterator<Item = &Tenant> + Clone {
        self.tenants.values()
    }

    pub fn tenant(&self, id: TenantId) -> Option<&Tenant> {
        self.tenants.get(&id)
    }

    pub fn tenant_named(&self, name: &str) -> Option<&Tenant> {
        self.tenant(*self.names.get(name)?)
    }

    /// Finds a tenant by its name, or else by its id.
    pub fn find(&self, name_or_id: &str) -> Option<&Tenant> {
        self.tenant_named(name_or_id).or_else(|| self.tenant(name_or_id.parse().ok()?))
    }

    /// The change that makes these edits. `stamp` is a random number.
    pub fn change(&self, edits: Vec<Edit>, stamp: u32) -> Change {
        assert!(edits.len() <= EDITS_MAX, "{} edits do not fit into a transaction", edits.len());
        Change { base: self.version, version: Version { serial: self.version.serial + 1, stamp, ..self.version }, edits }
    }

    /// The map after these changes.
    pub fn after(&self, changes: &[Change]) -> Result<Map, MapError> {
        let mut map = self.clone();
        for change in changes {
            if change.base != map.version {
                return Err(MapError::OtherBase(map.version));
            }
            change.edits.iter().try_for_each(|edit| map.edit(edit))?;
            map.version = change.version;
        }
        Ok(map)
    }

    /// Changes nothing if the map would contradict itself.
    pub fn edit(&mut self, edit: &Edit) -> Result<(), MapError> {
        let missing = |tenant: &Tenant, pageserver| Err(MapError::NoPageserver { tenant: tenant.name.clone(), pageserver });
        match edit {
            Edit::Pageserver(pageserver) => _ = self.pageservers.insert(pageserver.id, *pageserver),
            Edit::PageserverGone(id) => {
                if let Some(tenant) = self.tenants().find(|it| it.placement().pageservers().any(|other| other == *id)) {
                    return missing(tenant, *id);
                }
                self.pageservers.remove(id);
            }
            Edit::Tenant(tenant) => {
                if let Some(id) = tenant.placement().pageservers().find(|id| self.pageserver(*id).is_none()) {
                    return missing(tenant, id);
                }
                if self.tenant_named(&tenant.name).is_some_and(|other| other.id != tenant.id) {
                    return Err(MapError::Twice(format!("tenant '{}'", tenant.name)));
                }
                self.remove(tenant.id);
                self.names.insert(tenant.name.clone(), tenant.id);
                self.tenants.insert(tenant.id, tenant.clone());
            }
            Edit::TenantGone(id) => self.remove(*id),
            Edit::Safekeepers(list) => self.safekeepers = Some(list.clone()),
        }
        Ok(())
    }

    fn remove(&mut self, tenant: TenantId) {
        if let Some(gone) = self.tenants.remove(&tenant) {
            self.names.remove(&gone.name);
        }
    }
}

/// Gives a JSON object a last field, with the checksum of all bytes before it.
fn sealed(object: &[u8]) -> Vec<u8> {
    let covered = &object[..object.len() - 1];
    [covered, end_of(covered).as_bytes()].concat()
}

fn end_of(covered: &[u8]) -> String {
    format!(r#","crc32c":"{:08x}"}}"#, crc32c(covered))
}

impl Change {
    /// The format that a map of format `before` has after this change.
    pub fn format_after(&self, before: u32) -> u32 {
        self.edits.iter().fold(before, |format, edit| if let Edit::Safekeepers(list) = edit { format_with(list) } else { format })
    }
}

fn format_with(list: &SafekeeperList) -> u32 {
    if list.roster.has_zones() { FORMAT } else { FORMAT_WITHOUT_ZONES }
}

impl Tenant {
    pub fn new(id: TenantId, name: &str, placement: Placement) -> Tenant {
        Tenant { id, name: name.into(), ranges: [placement] }
    }

    pub fn placement(&self) -> Placement {
        self.ranges[0]
    }

    /// The edit that gives the tenant this placement. `None` if it has that already.
    pub fn placed(&self, placement: Placement) -> Option<Edit> {
        (placement != self.placement()).then(|| Edit::Tenant(Tenant::new(self.id, &self.name, placement)))
    }
}

impl Version {
    /// Whether a store with this version has lost changes that somebody knows of.
    pub fn is_behind(self, known: Version) -> bool {
        (self.epoch, self.serial) < (known.epoch, known.serial)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.serial)
    }
}

/// The text has no stamp.
impl str::FromStr for Version {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Version, Self::Err> {
        let (epoch, serial) = text.split_once('.').unwrap_or((text, ""));
        Ok(Version { epoch: epoch.parse()?, serial: serial.parse()?, stamp: 0 })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::PlacementNumber;

    const TEXT: &str = r#"{"format":1,"version":{"epoch":1,"serial":7,"stamp":9},
        "pageservers":[{"id":1,"address":"127.0.0.1:1","http":"127.0.0.1:3","is_draining":false},
        {"id":2,"address":"127.0.0.1:2","http":"127.0.0.1:4","is_draining":true}],
        "tenants":[{"id":"01010101010101010101010101010101","name":"main","ranges":[{"number":3,"owner":2,"former":1}]}]}"#;

    pub fn id(number: usize) -> TenantId {
        TenantId((number as u128).to_be_bytes())
    }

    /// Three pageservers, and tenants `t0`, `t1`, ... with these owners.
    pub fn map_of(owners: impl IntoIterator<Item = u64>) -> Map {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let pageservers = (1..=3).map(|id| Pageserver {
            id: NodeId(id),
            address,
            http: address,
            is_draining: false,
            has_failed: false,
            zone: None,
        });
        let tenant =
            |(number, owner)| Tenant::new(id(number), &format!("t{number}"), Placement::new(NodeId(owner), PlacementNumber(0)));
        Map::new(Version::default(), pageservers.collect(), owners.into_iter().enumerate().map(tenant).collect()).unwrap()
    }

    #[test]
    fn a_map_survives_its_file() {
        let map = Map::decode(&sealed(TEXT.as_bytes())).unwrap();
        let expected = Placement { former: Some(NodeId(1)), ..Placement::new(NodeId(2), PlacementNumber(3)) };
        assert_eq!(map.find("main").unwrap().placement(), expected);
        assert_eq!(Map::decode(&map.encode()).unwrap(), map);
    }

    #[test]
    fn refuses_a_map_with_any_flipped_bit() {
        let bytes = map_of([1, 2]).encode();
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Map::decode(&damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn refuses_a_map_that_is_too_new_or_contradicts_itself() {
        for (old, new, why) in [
            (r#""format":1"#, r#""format":4"#, "it has format 4"),
            (r#"{"id":2"#, r#"{"id":1"#, "pageserver 1 twice"),
            (r#""owner":2"#, r#""owner":7"#, "placed on pageserver 7"),
            (r#""number":3"#, r#""number":65536"#, "65536"),
            ("]}]}", "]}}", "expected"),
        ] {
            let error = Map::decode(&sealed(TEXT.replace(old, new).as_bytes())).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_change_needs_its_base_and_keeps_names_unique() {
        let map = map_of([1, 2]);
        let twin = Edit::Tenant(Tenant::new(id(7), "t0", Placement::new(NodeId(3), PlacementNumber(0))));
        for wrong in [twin.clone(), Edit::PageserverGone(NodeId(2))] {
            assert!(map.after(&[map.change(vec![wrong], 1)]).is_err());
        }
        let change = [map.change(vec![Edit::TenantGone(id(0)), twin], 1)];
        let after = map.after(&change).unwrap();
        assert_eq!(after.find("t0").unwrap().id, id(7));
        assert!(after.after(&change).is_err() && map.version.is_behind(after.version));
    }
}
