//! Reads the end of an endpoint's log, on whichever machine it has run last.

use super::{Answered, Role, Server};
use ironpage_agent_wire::machines::Message;
use ironpage_agent_wire::{Answer, Code, EndpointId, LogEnd, Refusal};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

const BYTES_MAX: u64 = 256 << 10;

impl Server {
    pub(super) fn log_of_any(&self, id: &EndpointId) -> Answered<LogEnd> {
        let (mut newest, awake_on) = (self.own_log(id)?, self.find(Role::Control, id)?.report().machine);
        for (name, answer) in self.context.fleet.call_all(&Message::Log { id: id.clone() }) {
            match answer {
                Some(Answer::Log(theirs)) if theirs.written_at > newest.written_at => newest = theirs,
                None if awake_on.as_ref() == Some(&name) => {
                    return Err(Refusal::new(Code::Unavailable, "the endpoint's machine does not answer"));
                }
                _ => {}
            }
        }
        Ok(newest)
    }

    /// Empty if the endpoint has left no log here.
    pub(super) fn own_log(&self, id: &EndpointId) -> Answered<LogEnd> {
        let Ok(endpoint) = self.find(Role::Control, id) else { return Ok(LogEnd::default()) };
        match read_end(&self.context.provisioner.log_file(&endpoint.record()).map_err(super::refusal)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LogEnd::default()),
            read => read.map_err(|error| Refusal::new(Code::Failed, format!("cannot read the endpoint's log: {error}"))),
        }
    }
}

/// The endpoint's user may own the directory, so a link there must not lead to another file.
fn read_end(path: &Path) -> io::Result<LogEnd> {
    let mut file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    let (about, mut bytes) = (file.metadata()?, Vec::new());
    if !about.is_file() || about.nlink() != 1 {
        return Err(io::Error::other("it is no ordinary file"));
    }
    let start = file.seek(SeekFrom::Start(about.len().saturating_sub(BYTES_MAX)))?;
    file.take(BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let whole_lines = if start == 0 { &text } else { text.split_once('\n').map_or("", |(_, rest)| rest) };
    Ok(LogEnd { text: whole_lines.into(), written_at: (about.mtime(), about.mtime_nsec()) })
}
