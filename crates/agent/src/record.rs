//! The agent's durable record of each endpoint: one JSON file, which is replaced as a whole.

use ironpage_agent_wire::machines::{Assignment, MachineId};
use ironpage_agent_wire::{Access, Definition, EndpointId};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::runs::Runs;
use ironpage_endpoint::{Error, Result};
use ironpage_failover::Term;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::PathBuf;

const FORMAT: u32 = 1;
const NEXT_NUMBER: &str = "next-number";
/// A machine has at most this many endpoints, numbered from 0.
pub const NUMBERS: u16 = 65_000;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    format: u32,
    pub definition: Definition,
    /// No other endpoint has this number. The user and the address of the metrics follow from it.
    pub number: u16,
    /// Whether something kept it awake when it last ran. If so, it starts together with the agent.
    pub stays_awake: bool,
    /// The access that its quotas allowed at its last start.
    #[serde(default)]
    pub access: Access,
    /// With several machines: where it is awake. A joined machine keeps its last one, so that it starts none twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignment: Option<Assignment>,
    /// The upper half of its terms.
    #[serde(default)]
    pub placement: u32,
    /// The machine that has the only copy of its unlogged tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_on: Option<MachineId>,
    /// The last tenure in which the scheduler has ended the primaries of its predecessors.
    #[serde(default)]
    pub fenced_in: Term,
}

impl Record {
    pub fn new(definition: Definition, number: u16) -> Record {
        assert!(number < NUMBERS, "the caller has checked the number");
        Record {
            format: FORMAT,
            definition,
            number,
            stays_awake: false,
            access: Access::Full,
            assignment: None,
            placement: 0,
            kept_on: None,
            fenced_in: Term::default(),
        }
    }

    /// Its assignment, if that is not to the pageserver host.
    pub fn elsewhere(&self) -> Option<&Assignment> {
        self.assignment.as_ref().filter(|assignment| assignment.machine != MachineId::HOST)
    }

    pub fn end_assignment(&mut self, has_only_copy: bool) {
        let machine = self.assignment.take().map_or(MachineId::HOST, |it| it.machine);
        self.kept_on = has_only_copy.then_some(machine);
    }

    pub fn id(&self) -> &EndpointId {
        &self.definition.id
    }
}

/// The directory of all records. Only the agent writes to it.
#[derive(Clone, Debug)]
pub struct Records(pub PathBuf, pub Lasting);

impl Records {
    fn path(&self, id: &EndpointId) -> PathBuf {
        self.0.join(format!("{id}.json"))
    }

    /// Where supervisors record for how long these endpoints ran.
    pub fn runs(&self) -> Runs {
        Runs(self.0.with_file_name("runs"))
    }

    pub fn ids(&self) -> Result<Vec<EndpointId>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.and_then(Iterator::collect::<std::io::Result<Vec<_>>>).at("list", &self.0)?,
        };
        let id = |entry: &fs::DirEntry| entry.file_name().to_str()?.strip_suffix(".json")?.parse().ok();
        let mut ids: Vec<_> = entries.iter().filter_map(id).collect();
        ids.sort();
        Ok(ids)
    }

    pub fn read(&self, id: &EndpointId) -> Result<Option<Record>> {
        let path = self.path(id);
        let unusable = |why: String| Error::Refused(format!("cannot use {}: {why}", path.display()));
        match files::read_json::<Record>(&path) {
            Ok(Some(record)) if record.format != FORMAT => {
                Err(unusable(format!("it has format {}, and this release reads {FORMAT}", record.format)))
            }
            Ok(Some(record)) if record.number >= NUMBERS || record.id() != id => Err(unusable("it was edited".into())),
            Err(Error::Damaged { why, .. }) => Err(unusable(why)),
            read => read,
        }
    }

    /// The number after the last one that was given out. The records do not tell, because that endpoint may be gone.
    pub(crate) fn next_number(&self) -> u16 {
        files::read_json::<u16>(&self.0.join(NEXT_NUMBER)).ok().flatten().unwrap_or(0) % NUMBERS
    }

    pub(crate) fn write_next_number(&self, number: u16) -> Result<()> {
        files::write_json(&self.0.join(NEXT_NUMBER), &number, self.1)
    }

    pub(crate) fn write(&self, record: &Record) -> Result<()> {
        files::write_json(&self.path(record.id()), record, self.1)
    }

    pub(crate) fn remove(&self, id: &EndpointId) -> Result<()> {
        files::remove_if_there(&self.path(id))?;
        files::sync_parent(&self.path(id))
    }
}
