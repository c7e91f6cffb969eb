//! The slot at the source, which keeps the WAL that is not here yet.
//!
//! A forgotten slot fills the source's disk, and a stranger's slot must never be used or dropped. So [`State`] notes
//! what is known of ours.

use crate::config::Config;
use crate::error::{Error, Result};
use crate::log::{info, warn};
use crate::pq::{self, Connection};
use crate::source::Source;
use crate::state::{Slot, State, Store};
use crate::stream::Shared;
use ironpage_layout::Lsn;
use std::sync::Arc;
use std::time::Duration;

/// SQLSTATEs: a slot of that name is there already, or is not there.
const DUPLICATE_OBJECT: &str = "42710";
const UNDEFINED_OBJECT: &str = "42704";
/// SQLSTATE insufficient_privilege.
const NOT_ALLOWED: &str = "42501";
/// SQLSTATE feature_not_supported, with which READ_REPLICATION_SLOT refuses a logical slot.
const IS_LOGICAL: &str = "0A000";
/// Shortest time between two moves of the slot.
const ADVANCE_EVERY: Duration = Duration::from_secs(1);
/// The pause after an attempt that failed.
const RETRY: Duration = Duration::from_secs(10);

/// Makes the slot, unless it is there and ours.
pub fn make(config: &Config, store: &Store, source: &mut Source) -> Result<()> {
    let (slot, is_unique) = (&config.settings.slot, config.settings.slot_is_unique);
    let at = pq::without_password(&config.settings.source)?;
    let note = |slot: Slot| {
        store.update(|state| {
            state.slot = slot;
            state.slot_at = if slot == Slot::None { String::new() } else { at.clone() };
        })
    };
    let there = match source.slot(slot) {
        Err(error) if is_logical(&error) => return Err(not_ours(slot)),
        found => found?.is_some(),
    };
    match store.get().slot {
        Slot::Ours if there => return note(Slot::Ours),
        Slot::Making | Slot::Dropping if there && is_unique => return note(Slot::Ours),
        Slot::Making | Slot::Dropping if there => return Err(in_doubt(slot)),
        Slot::None if there => return Err(not_ours(slot)),
        _ => {}
    }
    note(Slot::Making)?;
    match source.create_slot(slot) {
        Ok(()) => {
            info(&format!("slot {slot} is made at the source"));
            note(Slot::Ours)
        }
        // Somebody else has just made a slot of that name.
        Err(Error::SourceSays { sqlstate, .. }) if sqlstate == DUPLICATE_OBJECT => {
            note(Slot::None)?;
            Err(not_ours(slot))
        }
        Err(error) => {
            // If the source answered and has no such slot, there is none. If the connection broke, nobody knows.
            if matches!(error, Error::SourceSays { .. }) && source.slot(slot)?.is_none() {
                note(Slot::None)?;
            }
            Err(error)
        }
    }
}

/// A slot that was made at a server which took over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Moved {
    /// `State::slot_at` before the slot was made.
    from: String,
}

/// Makes sure that the followed server has the slot. Physical slots are not replicated, so a server that took over from
/// the old one gets a new slot. Returns it if it was made now.
pub fn check(config: &Config, store: &Store, source: &mut Source, timeline: u32) -> Result<Option<Moved>> {
    let (slot, state) = (&config.settings.slot, store.get());
    let at = pq::without_password(&config.settings.source)?;
    let is_elsewhere = !state.slot_at.is_empty() && state.slot_at != at;
    let refusal = |loss: Loss| {
        Error::Refused(format!(
            "{}. Then run `ironpage follow --tenant {}`, which continues if the source still has the WAL that is missing here. \
             Otherwise follow it anew into another tenant; branches of what was received stay usable",
            loss.advice(slot),
            config.settings.tenant
        ))
    };
    let found = source.slot(slot).map_err(|error| if is_logical(&error) { refusal(Loss::Logical) } else { error })?;
    if found.is_some() {
        store.update(|state| state.slot_at = at)?;
        return Ok(None);
    }
    if state.slot == Slot::Making || is_elsewhere || state.lineage.timeline() != timeline {
        make(config, store, source)?;
        if is_elsewhere {
            warn(&format!(
                "slot {slot} is made at the new source. If {} is another server that still runs, its slot keeps WAL there until it \
                 is dropped: SELECT pg_drop_replication_slot('{slot}')",
                state.slot_at
            ));
        }
        return Ok(Some(Moved { from: state.slot_at }));
    }
    Err(refusal(Loss::Dropped))
}

/// Explains why the slot has not kept the WAL from `received` on, if somebody has replaced it. `kept_from` is the slot's position.
pub fn replacement(config: &Config, kept_from: Option<Lsn>, received: Lsn) -> Option<String> {
    let slot = &config.settings.slot;
    match kept_from {
        // The follower never moves its slot beyond what it has received.
        Some(from) => (from > received).then(|| {
            format!(
                "Slot '{slot}' keeps WAL only from {from} on: it was dropped and created again, or somebody else moved it forward"
            )
        }),
        // Only SQL tells a slot that has never reserved WAL from an invalidated one.
        None => {
            let query = "SELECT 1 FROM pg_catalog.pg_replication_slots WHERE slot_name = $1 AND wal_status IS NULL";
            let rows = Connection::any_database(&config.settings.source).and_then(|mut open| open.ask(query, &[slot])).ok()?;
            (!rows.is_empty()).then(|| format!("Slot '{slot}' was dropped and created again, and the new one reserves no WAL"))
        }
    }
}

/// Drops a slot again that was made at a new server, if that server turned out not to continue the old one. Nobody
/// would ever move the slot forward.
pub fn move_back(config: &Config, store: &Store, moved: Moved) {
    let slot = &config.settings.slot;
    let dropped = Source::connect(&config.settings.source).and_then(|mut source| source.drop_slot(slot));
    match dropped.and_then(|()| store.update(|state| state.slot_at = moved.from)) {
        Ok(()) => info(&format!("slot {slot} is dropped at the new source, which cannot be followed")),
        Err(error) => warn(&format!(
            "slot {slot} stays at the new source, which cannot be followed, and keeps WAL there until it is dropped: SELECT \
             pg_drop_replication_slot('{slot}'). {error}"
        )),
    }
}

/// Drops the slot at the source, if it is ours. After that, following can never go on.
pub fn drop(config: &Config) -> Result<()> {
    let mut state = State::read(&config.dir)?;
    let slot = &config.settings.slot;
    if state.slot == Slot::None {
        return Ok(());
    }
    let mut source = Source::connect(&config.settings.source)?;
    if state.copy.as_ref().is_some_and(|copy| source.identify().is_ok_and(|found| found.system_id != copy.system_id)) {
        return Err(another_server(config));
    }
    let before = state.slot;
    let there = match source.slot(slot) {
        // Ours is gone, and somebody else uses its name.
        Err(error) if is_logical(&error) => false,
        found => found?.is_some(),
    };
    if there {
        if before != Slot::Ours && !config.settings.slot_is_unique {
            return Err(in_doubt(slot));
        }
        state.slot = Slot::Dropping;
        state.write(&config.dir)?;
        match source.drop_slot(slot) {
            Err(Error::SourceSays { sqlstate, .. }) if sqlstate == UNDEFINED_OBJECT => {}
            Err(error) => {
                if matches!(error, Error::SourceSays { .. }) {
                    // The source refused, so the slot is still there.
                    state.slot = before;
                    state.write(&config.dir)?;
                }
                return Err(error);
            }
            Ok(()) => {}
        }
    }
    state.slot = Slot::None;
    state.write(&config.dir)
}

/// Moves the slot forward as WAL is committed here.
///
/// It does so over SQL, beside the stream. If the stream moved the slot, it would be taken for a synchronous standby
/// (see [`Source::acknowledge`]). Any role that may replicate may move slots (CheckSlotPermissions, slot.c), but it
/// needs a connection to a database.
pub struct SlotAdvancer {
    pub config: Config,
    pub system_id: u64,
    pub shared: Arc<Shared>,
}

impl SlotAdvancer {
    /// Runs until the log is abandoned.
    pub fn run(self) {
        let (mut connection, mut kept_from) = (None, Lsn::INVALID);
        while let Some(commit) = self.shared.wait_committed(kept_from) {
            let had_connection = connection.is_some();
            let mut moved = self.advance(&mut connection, commit);
            if moved.is_err() && had_connection {
                // The source may have ended an old connection, by idle_session_timeout or a restart.
                moved = self.advance(&mut connection, commit);
            }
            let (trouble, pause) = match moved {
                Ok(from) => {
                    kept_from = from;
                    (String::new(), ADVANCE_EVERY)
                }
                Err(Error::Refused(why)) => (why, RETRY),
                Err(error) => (format!("the slot at the source cannot be moved forward, so WAL piles up there: {error}"), RETRY),
            };
            if self.shared.set_slot_trouble(&trouble) && !trouble.is_empty() {
                warn(&trouble);
            }
            self.shared.pause(pause);
        }
    }

    /// Tells the source that it may remove WAL before `commit`. Returns the position from which on it still keeps WAL,
    /// which may be lower: a standby keeps what it has not replayed yet. A connection that failed is closed.
    fn advance(&self, connection: &mut Option<Connection>, commit: Lsn) -> Result<Lsn> {
        let mut open = match connection.take() {
            Some(open) => open,
            None => Connection::any_database(&self.config.settings.source)?,
        };
        let slot = &self.config.settings.slot;
        let rows = open.ask(
            "SELECT CASE WHEN slot_type <> 'physical' THEN NULL
                WHEN restart_lsn < $2::pg_lsn THEN (pg_catalog.pg_replication_slot_advance(slot_name, $2::pg_lsn)).end_lsn
                ELSE restart_lsn END, slot_type, wal_status
             FROM pg_catalog.pg_replication_slots, pg_catalog.pg_control_system()
             WHERE slot_name = $1 AND system_identifier::text = $3",
            &[slot, &commit.to_string(), &self.system_id.to_string()],
        );
        let rows = rows.map_err(|error| explained(error, &self.config))?;
        let column = |index: usize| rows.first()?.get(index)?.as_deref();
        let from = column(0).and_then(|lsn| lsn.parse().ok()).ok_or_else(|| {
            let loss = match (column(1), column(2)) {
                (None, _) => Loss::Dropped,
                (Some("logical"), _) => Loss::Logical,
                (_, None) => Loss::Unreserved,
                (_, Some(_)) => Loss::Invalidated,
            };
            Error::Refused(loss.advice(slot))
        })?;
        *connection = Some(open);
        Ok(from)
    }
}

/// Why the source keeps no WAL for the follower.
#[derive(Clone, Copy)]
enum Loss {
    Dropped,
    /// The slot was created again without `immediately_reserve`. It stays like that, because the stream does not use it.
    Unreserved,
    /// A logical slot has its name now. That one belongs to somebody else, who would miss changes if it were moved.
    Logical,
    Invalidated,
}

impl Loss {
    fn advice(self, slot: &str) -> String {
        let (what, action) = match self {
            Loss::Dropped => ("was dropped at the source", "Create it again"),
            Loss::Unreserved => {
                ("was dropped at the source and created again without reserving WAL", "Drop it and create it again")
            }
            Loss::Logical => (
                "was dropped at the source, and a logical slot has its name now",
                "Once nobody needs the logical slot, drop it and create a physical one",
            ),
            Loss::Invalidated => (
                "was invalidated at the source, because it kept more WAL than max_slot_wal_keep_size allows",
                "Drop it and create it again",
            ),
        };
        format!(
            "slot '{slot}' {what}, so the source keeps no WAL for the follower. {action} there: SELECT \
             pg_create_physical_replication_slot('{slot}', true)"
        )
    }
}

fn is_logical(error: &Error) -> bool {
    matches!(error, Error::SourceSays { sqlstate, .. } if sqlstate == IS_LOGICAL)
}

/// Explains a refusal: every role with REPLICATION may call the function, unless somebody took that right from PUBLIC.
fn explained(error: Error, config: &Config) -> Error {
    match error {
        Error::SourceSays { sqlstate, message } if sqlstate == NOT_ALLOWED => Error::SourceSays {
            message: format!(
                "{message}. To allow it, a superuser runs in database postgres: GRANT EXECUTE ON FUNCTION \
                 pg_catalog.pg_replication_slot_advance(name, pg_lsn) TO the role that the follower of tenant '{}' connects as",
                config.settings.tenant
            ),
            sqlstate,
        },
        error => error,
    }
}

fn another_server(config: &Config) -> Error {
    let (tenant, slot) = (&config.settings.tenant, &config.settings.slot);
    Error::Refused(format!(
        "the source is another server than the one that was followed, which has slot '{slot}': give the address of the followed \
         server with `ironpage follow postgres://... --tenant {tenant}`, then drop the slot"
    ))
}

fn not_ours(slot: &str) -> Error {
    Error::Refused(format!(
        "the source already has a slot '{slot}', which this follower did not make: choose another name with --slot, or leave \
         --slot out. A standby or another follower may need that slot, even if pg_replication_slots shows it as inactive"
    ))
}

fn in_doubt(slot: &str) -> Error {
    Error::Refused(format!(
        "the source has a slot '{slot}' that may belong to somebody else: an attempt to make or drop our slot was interrupted, \
         and another one may have been made with the same name since. It is left alone, and keeps WAL at the source. If no standby \
         or other follower uses it, drop it there with SELECT pg_drop_replication_slot('{slot}') and try again. The slot of a \
         follower is in use even if pg_replication_slots shows it as inactive"
    ))
}
