//! What a follower must not forget: which timeline it fills, from which source, and how far that timeline is set up.

use crate::checksums::Checksum;
use crate::error::{AtPath, Error, Result};
use crate::lineage::Lineage;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

const STATE_FILE: &str = "state.json";

/// A follower's state. Each step is noted here durably before it happens.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct State {
    pub slot: Slot,
    /// The server that has the slot, by its connection string without the password; empty if that was not noted.
    #[serde(default)]
    pub slot_at: String,
    /// The Postgres timelines of the received WAL. A timeline is noted here before any of its WAL is taken.
    #[serde(default)]
    pub lineage: Lineage,
    pub copy: Option<Copy>,
    /// Checksums of the last received segments, oldest first.
    #[serde(default)]
    pub checksums: Vec<Checksum>,
}

/// What is known of the slot at the source.
///
/// A forgotten slot fills the source's disk, and a stranger's slot must never be used or dropped. After a crash while
/// we were `Making` or `Dropping` it, a slot of that name may be ours or a stranger's. It is ours if nobody else
/// chooses such names (`Settings::slot_is_unique`). Otherwise, only somebody who knows the source can tell.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Slot {
    /// There is no slot of ours.
    #[default]
    None,
    /// We have asked the source to make the slot, or are about to.
    Making,
    /// We have made the slot.
    Ours,
    /// We have asked the source to drop the slot, or are about to.
    Dropping,
}

/// The base backup that became our timeline.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Copy {
    /// 32 hex digits.
    pub timeline: String,
    pub system_id: u64,
    pub postgres_version: u32,
    /// LSNs as text.
    pub start_lsn: String,
    pub prev_record_lsn: String,
    pub readable_lsn: String,
    /// The pageserver has answered that the import is durable.
    pub imported: bool,
    /// Numbers of the safekeepers that have the timeline. They may never be given it again.
    pub safekeepers: Vec<u64>,
    /// The newest revision of the timeline's membership that the follower has heard of; 0 if none. From revision 1 on, `safekeepers`
    /// only says where to begin looking for the members.
    #[serde(default)]
    pub safekeepers_revision: u64,
}

impl State {
    pub fn read(dir: &Path) -> Result<State> {
        let path = dir.join(STATE_FILE);
        match fs::read_to_string(&path) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| {
                Error::Refused(format!("{} is damaged: {error}; follow anew into another tenant", path.display()))
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(State::default()),
            Err(error) => Err(error).at("read", &path),
        }
    }

    /// Durable when this returns. A default state is stored as no file, because there is nothing to go on from.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let text = serde_json::to_string_pretty(self).map_err(|error| Error::Refused(error.to_string()))?;
        let (path, new) = (dir.join(STATE_FILE), dir.join("state.json.new"));
        if *self == State::default() {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error).at("remove", &path),
                _ => return File::open(dir).and_then(|dir| dir.sync_all()).at("flush", dir),
            }
        }
        let mut file = File::create(&new).at("create", &new)?;
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).at("write", &new)?;
        fs::rename(&new, &path).at("rename", &new)?;
        File::open(dir).and_then(|dir| dir.sync_all()).at("flush", dir)
    }
}

pub fn damaged_state() -> Error {
    Error::Refused("state.json is damaged; follow anew into another tenant".into())
}

/// The state of a follower that runs. The thread that reads the source's WAL and the one that leads the safekeepers share it.
#[derive(Debug)]
pub struct Store {
    dir: PathBuf,
    state: Mutex<State>,
}

impl Store {
    pub fn open(dir: &Path) -> Result<Store> {
        Ok(Store { dir: dir.to_path_buf(), state: Mutex::new(State::read(dir)?) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The state is only replaced as a whole, so a panic leaves it intact.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn get(&self) -> State {
        self.lock().clone()
    }

    /// Changes the state, durably when this returns. After an error, the state is as before, and so is the file unless
    /// the disk failed.
    pub fn update(&self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut state = self.lock();
        let mut changed = state.clone();
        change(&mut changed);
        if changed != *state {
            changed.write(&self.dir)?;
            *state = changed;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_is_read_back_and_a_missing_file_gives_the_default() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        assert_eq!(State::read(dir).unwrap(), State::default());
        for slot in [Slot::Making, Slot::Ours, Slot::Dropping] {
            let state = State { slot, ..State::default() };
            state.write(dir).unwrap();
            assert_eq!(State::read(dir).unwrap(), state);
        }
        State::default().write(dir).unwrap();
        assert!(!dir.join(STATE_FILE).exists());
        State::default().write(dir).unwrap();
        // Versions that only followed timeline 1 wrote this.
        fs::write(dir.join(STATE_FILE), r#"{"slot":"ours","copy":null}"#).unwrap();
        assert_eq!(State::read(dir).unwrap(), State { slot: Slot::Ours, ..State::default() });
        let store = Store::open(dir).unwrap();
        store.update(|state| state.lineage = Lineage::parse(2, "1\t0/30\tr").unwrap()).unwrap();
        assert_eq!((store.get(), store.get().lineage.timeline()), (State::read(dir).unwrap(), 2));
        fs::write(dir.join(STATE_FILE), "{").unwrap();
        assert!(State::read(dir).unwrap_err().to_string().contains("damaged"));
    }
}
