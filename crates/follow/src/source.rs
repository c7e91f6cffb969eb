//! The source, spoken to in the replication protocol (Postgres documentation, chapter 55.4).

use crate::error::{Error, Result};
use crate::lineage::Lineage;
use crate::pq::{Connection, Copied, Message, Outcome};
use ironpage_layout::Lsn;
use ironpage_layout::Major;
use std::os::fd::BorrowedFd;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Seconds from 1970 to 2000, where Postgres's clock begins.
const POSTGRES_EPOCH: u64 = 946_684_800;

/// SQLSTATE undefined_file.
pub const NO_SUCH_FILE: &str = "58P01";

/// Who the source is, and where its WAL ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourceIdentity {
    pub system_id: u64,
    pub timeline: u32,
    /// End of its flushed WAL.
    pub wal_end: Lsn,
}

/// A connection to the source.
pub struct Source {
    connection: Connection,
    /// Where the base backup on this connection ended, once all its files have come.
    backup_end: Option<Lsn>,
}

/// The next event in the stream of WAL.
#[derive(Debug)]
pub enum Said {
    /// WAL; see [`WalMessage`].
    Wal(WalMessage),
    /// There is no WAL beyond `wal_end` yet. If `reply` is true, the source wants an answer at once.
    Keepalive { wal_end: Lsn, reply: bool },
    /// Nothing has come in time.
    Nothing,
    /// The stream ended. If the source's timeline has ended, `next_timeline` is the one that followed.
    Ended { next_timeline: Option<u32> },
}

/// A piece of WAL.
#[derive(Debug)]
pub struct WalMessage {
    pub begin: Lsn,
    /// End of the source's WAL when it sent this.
    pub wal_end: Lsn,
    message: Message,
}

/// Length of the header of a WAL message: 'w' and three numbers.
const WAL_HEADER: usize = 25;

impl WalMessage {
    pub fn bytes(&self) -> &[u8] {
        self.message.get(WAL_HEADER..).unwrap_or_default()
    }
}

impl Source {
    /// Connects. Refuses servers of an unsupported version, or with WAL segments of another size.
    pub fn connect(conninfo: &str) -> Result<Source> {
        let mut source = Source { connection: Connection::replication(conninfo)?, backup_end: None };
        source.major()?;
        let segment_size = source.show("wal_segment_size")?;
        if segment_size != "16MB" {
            return Err(Error::Refused(format!(
                "the source was made with `initdb --wal-segsize`: its WAL comes in files of {segment_size}, and only 16MB can be \
                 followed. What to do, after a clean shutdown of the source: `pg_resetwal --wal-segsize=16 -D DATA_DIRECTORY` \
                 (its standbys must be made anew)"
            )));
        }
        Ok(source)
    }

    pub fn major(&self) -> Result<Major> {
        Major::supporting(self.version()).map_err(|error| Error::Refused(format!("cannot follow the source: {error}")))
    }

    /// PG_VERSION_NUM.
    pub fn version(&self) -> u32 {
        self.connection.server_version()
    }

    pub fn show(&mut self, setting: &str) -> Result<String> {
        let rows = self.connection.rows(&format!("SHOW {setting}"))?;
        let value = rows.into_iter().flatten().next().flatten();
        value.ok_or_else(|| Error::Source(format!("SHOW {setting} said nothing")))
    }

    pub fn identify(&mut self) -> Result<SourceIdentity> {
        let rows = self.connection.rows("IDENTIFY_SYSTEM")?;
        let field = |column: usize| rows.first().and_then(|row| row.get(column)?.as_deref());
        let parsed = || {
            Some(SourceIdentity {
                system_id: field(0)?.parse().ok()?,
                timeline: field(1)?.parse().ok()?,
                wal_end: field(2)?.parse().ok()?,
            })
        };
        parsed().ok_or_else(|| Error::Source(format!("IDENTIFY_SYSTEM said {rows:?}")))
    }

    /// How the server came to be on `timeline`, which [`Source::identify`] named.
    pub fn lineage(&mut self, timeline: u32) -> Result<Lineage> {
        if timeline == 1 {
            return Ok(Lineage::default());
        }
        match self.connection.rows(&format!("TIMELINE_HISTORY {timeline}")) {
            Ok(rows) => {
                let text = rows.into_iter().next().and_then(|row| row.into_iter().nth(1)?);
                Lineage::parse(timeline, &text.unwrap_or_default())
            }
            // As for Postgres itself (readTimeLineHistory, timeline.c), a timeline without a history file has no parents.
            Err(Error::SourceSays { sqlstate, .. }) if sqlstate == NO_SUCH_FILE => Lineage::parse(timeline, ""),
            Err(error) => Err(error),
        }
    }

    /// Returns from where on a physical slot keeps WAL: `None` if there is no such slot, `Some(None)` if it keeps none.
    pub fn slot(&mut self, name: &str) -> Result<Option<Option<Lsn>>> {
        let rows = self.connection.rows(&format!("READ_REPLICATION_SLOT {}", quoted(name)))?;
        let row = rows.first().map(Vec::as_slice).unwrap_or_default();
        match row.first().and_then(Option::as_deref) {
            None => Ok(None),
            Some("physical") => Ok(Some(row.get(1).and_then(|lsn| lsn.as_ref()?.parse().ok()))),
            Some(kind) => Err(Error::Refused(format!("slot {name} of the source is a {kind} one: choose another name (--slot)"))),
        }
    }

    /// Makes a physical slot that keeps WAL from now on.
    pub fn create_slot(&mut self, name: &str) -> Result<()> {
        self.connection.rows(&format!("CREATE_REPLICATION_SLOT {} PHYSICAL (RESERVE_WAL)", quoted(name))).map(drop)
    }

    pub fn drop_slot(&mut self, name: &str) -> Result<()> {
        self.connection.rows(&format!("DROP_REPLICATION_SLOT {} WAIT", quoted(name))).map(drop)
    }

    /// Starts a base backup. Returns where its redo begins, and the tablespaces besides the default ones.
    pub fn base_backup(&mut self) -> Result<(Lsn, Vec<u32>)> {
        self.connection.send("BASE_BACKUP (LABEL 'ironpage follow', CHECKPOINT 'fast', WAIT 0, MANIFEST 'no')")?;
        let (lsn, _) = self.position()?;
        let Some(Outcome::Rows(tablespaces)) = self.connection.result()? else {
            return Err(Error::Backup("the source did not name its tablespaces".into()));
        };
        let oids = tablespaces.iter().filter_map(|row| row.first()?.as_ref()?.parse().ok()).collect();
        match self.connection.result()? {
            Some(Outcome::CopyOut) => Ok((lsn, oids)),
            other => Err(Error::Backup(format!("{other:?} where its files were due"))),
        }
    }

    /// The next message of the base backup under way; `None` at its end. If the source gave up the backup, this is its reason.
    pub fn backup_message(&mut self) -> Result<Option<Message>> {
        if self.backup_end.is_some() {
            return Ok(None);
        }
        match self.connection.copied()? {
            Copied::Data(message) => Ok(Some(message)),
            Copied::End => {
                // An error of the source ends the copy like its regular end does. The next result tells them apart.
                let (lsn, _) = self.position()?;
                while self.connection.result()?.is_some() {}
                self.backup_end = Some(lsn);
                Ok(None)
            }
            Copied::Nothing => Err(Error::Backup("the source sent nothing".into())),
        }
    }

    /// Where the backup ended, after its last message.
    pub fn backup_end(&self) -> Result<Lsn> {
        self.backup_end.ok_or_else(|| Error::Backup("the source has not ended it".into()))
    }

    fn position(&mut self) -> Result<(Lsn, u32)> {
        let rows = match self.connection.result()? {
            Some(Outcome::Rows(rows)) => rows,
            other => return Err(Error::Backup(format!("{other:?} where a WAL position was due"))),
        };
        let field = |column: usize| rows.first().and_then(|row| row.get(column)?.as_deref());
        let parsed = || Some((field(0)?.parse().ok()?, field(1)?.parse().ok()?));
        parsed().ok_or_else(|| Error::Backup(format!("{rows:?} is no WAL position")))
    }

    /// Starts the stream of `timeline`'s WAL at `from`.
    ///
    /// The request does not name the slot, although the slot keeps this WAL. While a stream holds a slot, nobody else
    /// can move it forward (pg_replication_slot_advance, slotfuncs.c), and the stream itself must not (see
    /// [`Source::acknowledge`]).
    pub fn start_replication(&mut self, timeline: u32, from: Lsn) -> Result<()> {
        self.connection.send(&format!("START_REPLICATION PHYSICAL {from} TIMELINE {timeline}"))?;
        match self.connection.result()? {
            Some(Outcome::CopyBoth) => Ok(()),
            other => Err(Error::Source(format!("{other:?} where a stream of WAL was due"))),
        }
    }

    /// The next message of the stream, waiting up to `limit` for it, or until `wake` is readable.
    pub fn next(&mut self, wake: Option<BorrowedFd<'_>>, limit: Duration) -> Result<Said> {
        let mut copied = self.connection.copied_now()?;
        if matches!(copied, Copied::Nothing) {
            self.connection.wait(wake, limit)?;
            copied = self.connection.copied_now()?;
        }
        let message = match copied {
            Copied::Data(message) => message,
            Copied::Nothing => return Ok(Said::Nothing),
            Copied::End => return self.ended(),
        };
        let number = |at: usize| Some(u64::from_be_bytes(*message.get(at..)?.first_chunk::<8>()?));
        let parsed = match message.first() {
            Some(b'w') if message.len() >= WAL_HEADER => {
                number(1).zip(number(9)).map(|(begin, wal_end)| (Some(Lsn(begin)), Lsn(wal_end), false))
            }
            Some(b'k') => number(1).zip(message.get(17)).map(|(wal_end, reply)| (None, Lsn(wal_end), *reply == 1)),
            _ => None,
        };
        match parsed {
            Some((Some(begin), wal_end, _)) => Ok(Said::Wal(WalMessage { begin, wal_end, message })),
            Some((None, wal_end, reply)) => Ok(Said::Keepalive { wal_end, reply }),
            None => Err(Error::Source(format!("a message of {} bytes that no walsender sends", message.len()))),
        }
    }

    /// Finds out why the source ended the stream: it shuts down, or its timeline is over.
    fn ended(&mut self) -> Result<Said> {
        // Where a timeline ends, the source waits for our end of the copy.
        let _ = self.connection.put_end();
        let mut next_timeline = None;
        while let Some(outcome) = self.connection.result()? {
            if let Outcome::Rows(rows) = outcome {
                next_timeline = rows.into_iter().flatten().next().flatten().and_then(|number| number.parse().ok());
            }
        }
        Ok(Said::Ended { next_timeline })
    }

    /// Tells the source that we are there, and that all before `lsn` is safe with us.
    ///
    /// The position is given as written, never as flushed. A client that reports a flush position may be taken for a
    /// synchronous standby, and commits wait for it (SyncRepGetCandidateStandbys, syncrep.c). Without one, the message still
    /// restarts wal_sender_timeout (ProcessRepliesIfAny, walsender.c), a shutdown of the source waits until `lsn` has come to
    /// the end of the WAL (WalSndDone), and the slot stays where it is (ProcessStandbyReplyMessage).
    pub fn acknowledge(&mut self, lsn: Lsn) -> Result<()> {
        self.send_status(lsn, false)
    }

    /// Like [`Source::acknowledge`], but the source answers with a keepalive. It sends none by itself while it hears from us
    /// (WalSndKeepaliveIfNecessary, walsender.c).
    pub fn ping(&mut self, lsn: Lsn) -> Result<()> {
        self.send_status(lsn, true)
    }

    fn send_status(&mut self, lsn: Lsn, wants_answer: bool) -> Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let micros = (now.as_micros() as u64).saturating_sub(POSTGRES_EPOCH * 1_000_000);
        let (flushed, applied) = (Lsn::INVALID, Lsn::INVALID);
        let mut message = vec![b'r'];
        for number in [lsn.0, flushed.0, applied.0, micros] {
            message.extend_from_slice(&number.to_be_bytes());
        }
        message.push(wants_answer.into());
        self.connection.put(&message)
    }
}

/// An identifier of the replication grammar.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_cannot_break_out_of_their_quotes() {
        assert_eq!(super::quoted("a\" DROP"), "\"a\"\" DROP\"");
    }
}
