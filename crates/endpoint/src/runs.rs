//! For how long the Postgres of a hosted endpoint ran (docs/decisions/0039).
//!
//! The supervisor makes one file for each start, and rewrites it in place whenever a second of the clock ends. So the file is right
//! whichever process is killed, and whether an agent runs or not. It stays until the control plane has counted it.

use crate::error::{AtPath, Error, Result};
use crate::files::{self, Lasting};
use crate::log::{self, Level};
use crate::monitor::Monitor;
use crate::process::Process;
use crate::specification::Specification;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

const FORMAT: u32 = 1;
/// A file is one sector, which a device writes as a whole or not at all.
const FILE_BYTES: usize = 512;
/// A power loss takes at most so many seconds off a run. Flushing each second would disturb the safekeepers on the same disk.
const FLUSH_EVERY_SECONDS: u64 = 15;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Run {
    format: u32,
    /// The names that the pageserver knows.
    pub tenant: String,
    pub branch: String,
    /// The second in which Postgres became ready, since 1970 UTC.
    pub started_at: i64,
    /// How many seconds have ended since, except those without a read lease. They are measured with the monotonic clock.
    pub seconds: u64,
    is_closed: bool,
    supervisor: Process,
}

impl Run {
    pub fn has_ended(&self) -> bool {
        self.is_closed || !self.supervisor.is_alive()
    }

    /// A primary without its lease answers nobody, and its successor may be counting. Until Postgres has reported its leases, the
    /// count cannot jump, because the machine may have been frozen since the last call.
    fn advance(&mut self, elapsed: Duration, leased: Option<Duration>, needs_lease: bool) {
        let unreported = if needs_lease { self.seconds + 2 } else { u64::MAX };
        self.seconds = self.seconds.max(elapsed.as_secs().min(leased.map_or(unreported, |leased| leased.as_secs())));
    }

    fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("a run has only numbers and text");
        format!("{json:<0$}\n", FILE_BYTES - 1).into_bytes()
    }
}

/// The directory of all runs. A run's id is the name of its file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Runs(pub PathBuf);

impl Runs {
    pub fn ids(&self) -> Result<Vec<String>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.at("list", &self.0)?,
        };
        Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| is_id(name)).collect())
    }

    /// Returns the run, and whether it has ended. A damaged file is renamed, so that it is reported only once.
    pub fn read(&self, id: &str) -> Result<(Run, bool)> {
        let path = self.0.join(id);
        let mut last = None;
        // A read beside a write may get a mixture, and the supervisor may write once more before it ends.
        for _ in 0..8 {
            let bytes = fs::read(&path).at("read", &path)?;
            let run = serde_json::from_slice::<Run>(&bytes).map_err(|error| error.to_string());
            match last.replace((run.clone(), run.as_ref().is_ok_and(Run::has_ended))) {
                Some((Ok(before), has_ended)) if run.as_ref() == Ok(&before) && before.format == FORMAT => {
                    return Ok((before, has_ended));
                }
                _ => {}
            }
        }
        let why = last.and_then(|(run, _)| run.err()).unwrap_or("this release does not know its format".into());
        let aside = path.with_extension("unusable");
        fs::rename(&path, &aside).at("rename", &path)?;
        Err(Error::Refused(format!("the run in {} is not counted: {why}", aside.display())))
    }

    /// Removes runs durably.
    pub fn remove(&self, ids: &[String]) -> Result<()> {
        ids.iter().filter(|id| is_id(id)).try_for_each(|id| files::remove_if_there(&self.0.join(id)))?;
        ids.first().map_or(Ok(()), |_| files::sync_parent(&self.0.join("any")))
    }
}

fn is_id(name: &str) -> bool {
    name.strip_suffix(".json").is_some_and(|stem| stem.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'))
}

/// Keeps the file of a run up to date until it is dropped. Its failures only reach the log.
pub(crate) struct Stopwatch {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Stopwatch {
    /// `None` if the endpoint is not metered. Does not wait for the disk, because a client is waiting.
    pub fn start(endpoint: &Specification, supervisor: &Process, monitor: Monitor) -> Option<Stopwatch> {
        let runs = endpoint.confinement.as_ref()?.runs.as_ref()?;
        let (since_1970, began) = (SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default(), Instant::now());
        let path = runs.0.join(format!("{}-{}-{}.json", endpoint.name, since_1970.as_micros(), supervisor.pid));
        let mut run = Run {
            format: FORMAT,
            tenant: endpoint.tenant.clone(),
            branch: endpoint.branch.clone(),
            started_at: since_1970.as_secs().try_into().unwrap_or(i64::MAX),
            seconds: 0,
            is_closed: false,
            supervisor: supervisor.clone(),
        };
        let elapsed = move || began.elapsed() + Duration::from_nanos(since_1970.subsec_nanos().into());
        let ((stop, stopped), needs_lease) = (channel(), endpoint.needs_lease());
        let count = move || {
            let (mut file, mut has_failed) = (None, false);
            loop {
                let written = write(&mut file, &path, &run);
                if let Some(error) = written.as_ref().err().filter(|_| !has_failed) {
                    log::write(Level::Warn, &format!("the endpoint's compute time is not recorded: {error}"));
                }
                has_failed = written.is_err();
                if run.is_closed {
                    return;
                }
                let pause = Duration::from_secs(1) - Duration::from_nanos(elapsed().subsec_nanos().into());
                run.is_closed = stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
                run.advance(elapsed(), monitor.leased(), needs_lease);
            }
        };
        let thread = std::thread::Builder::new().spawn(count);
        let warn = |error: &_| log::write(Level::Warn, &format!("the endpoint's compute time is not recorded: {error}"));
        Some(Stopwatch { stop, thread: thread.inspect_err(warn).ok() })
    }
}

impl Drop for Stopwatch {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn write(file: &mut Option<File>, path: &Path, run: &Run) -> Result<()> {
    // An agent that cannot read /proc takes the run for ended, and removes it. Its seconds still count once, by its id.
    file.take_if(|file| file.metadata().is_ok_and(|found| found.nlink() == 0));
    let Some(file) = file else {
        let dir = path.parent().unwrap_or(path);
        if !dir.is_dir() {
            fs::create_dir_all(dir).at("create directory", dir)?;
            files::sync_parent(dir)?;
        }
        files::replace(path, &run.encode(), 0o600, Lasting::Durable)?;
        if !run.is_closed {
            *file = Some(File::options().write(true).open(path).at("open", path)?);
        }
        return Ok(());
    };
    file.write_all_at(&run.encode(), 0).at("write", path)?;
    match run.is_closed || run.seconds.is_multiple_of(FLUSH_EVERY_SECONDS) {
        true => file.sync_data().at("flush", path),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_one_second() -> Run {
        let supervisor = Process::of(std::process::id() as i32).unwrap();
        Run { format: FORMAT, tenant: "t".into(), branch: "b".into(), started_at: 0, seconds: 1, is_closed: false, supervisor }
    }

    #[test]
    fn a_freeze_before_the_first_report_does_not_count() {
        for (leased, needs_lease, counted) in [(None, true, 3), (Some(4), true, 4), (None, false, 40)] {
            let mut run = of_one_second();
            run.advance(Duration::from_secs(40), leased.map(Duration::from_secs), needs_lease);
            assert_eq!(run.seconds, counted);
        }
    }

    #[test]
    fn a_run_that_was_removed_too_early_comes_back() {
        let temp = tempfile::tempdir().unwrap();
        let runs = Runs(temp.path().join("runs"));
        let (run, ids, mut file) = (of_one_second(), ["a.json".to_string()], None);
        write(&mut file, &runs.0.join(&ids[0]), &run).unwrap();
        runs.remove(&ids).unwrap();
        write(&mut file, &runs.0.join(&ids[0]), &Run { seconds: 2, ..run }).unwrap();
        assert_eq!(runs.read(&ids[0]).unwrap().0.seconds, 2);
    }
}
