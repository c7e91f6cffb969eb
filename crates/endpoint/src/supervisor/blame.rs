//! Handles a start of Postgres that failed because of its configuration.

use super::Supervisor;
use crate::branch_files::AUTO_CONF;
use crate::error::{Error, Result};
use crate::{failure, files, log, settings};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

/// Settings that a confined endpoint leaves out before it gives up.
const LEFT_OUT_MAX: usize = 8;
pub(super) const RESET_ADVICE: &str = ". If a setting is the cause, `--reset-setting NAME` starts the endpoint without it";
/// How much of Postgres's log is searched for the reason of a failed start.
const START_LOG_BYTES_MAX: u64 = 1 << 20;
const AUTO_CONF_BYTES_MAX: u64 = 1 << 20;

impl Supervisor {
    /// Finds the setting or file that made the start of Postgres fail. If there is one, another attempt would fail too.
    pub(super) fn blame_configuration(&self, log_length: u64) -> Option<failure::Blame> {
        let mut log = File::open(&self.endpoint.paths.log).ok()?;
        log.seek(SeekFrom::Start(log_length)).ok()?;
        let mut said = Vec::new();
        log.take(START_LOG_BYTES_MAX).read_to_end(&mut said).ok()?;
        let mut blame = failure::blame(&String::from_utf8_lossy(&said))?;
        if blame.line.contains("shared memory") {
            blame.setting = self.memory_suspect().or(blame.setting);
        }
        Some(blame)
    }

    /// A confined endpoint whose starts are all killed has probably asked for more shared memory than its cgroup allows.
    pub(super) fn blame_kills(&self, how: &str) -> Option<failure::Blame> {
        let setting = self.memory_suspect().filter(|_| self.endpoint.confinement.is_some() && how.ends_with("signal 9"))?;
        Some(failure::Blame { setting: Some(setting), line: format!("it {how} at each start, probably for lack of memory") })
    }

    /// Postgres does not say which setting made its shared memory too large. ALTER SYSTEM puts the latest change at the end of its
    /// file (replace_auto_config_value, guc.c).
    fn memory_suspect(&self) -> Option<String> {
        let text = files::read_untrusted(&self.state.data_dir.as_ref()?.join(AUTO_CONF), AUTO_CONF_BYTES_MAX).ok()?;
        let is_overridden =
            |name: &String| self.endpoint.confinement.iter().flat_map(|it| &it.settings).any(|(own, _)| own == name);
        settings::of_shared_memory(&text).into_iter().find(|name| !is_overridden(name))
    }

    /// A confined endpoint starts without the setting, because its users have no other way in. For all others this returns an error.
    pub(super) fn leave_out(&mut self, failure::Blame { setting, line }: failure::Blame) -> Result<()> {
        let name = &self.endpoint.name;
        let way_out = match (setting, &self.endpoint.confinement) {
            (Some(setting), Some(it)) if it.settings.iter().any(|(own, _)| *own == setting) => {
                format!("the endpoint's size may not fit the machine: `ironpage endpoint set {name}` changes it")
            }
            (Some(setting), Some(_)) if !self.reset.contains(&setting) && self.reset.len() < LEFT_OUT_MAX => {
                let warning = format!("{setting} was removed from the configuration, because Postgres did not start: {line}");
                log::write(log::Level::Warn, &warning);
                self.reset.push(setting);
                self.left_out = Some(warning);
                return Ok(());
            }
            (_, Some(_)) => "restore the branch to an LSN before the change".into(),
            (Some(setting), None) => {
                format!("`ironpage endpoint start {name} --reset-setting {setting}` starts without that setting")
            }
            (None, None) => {
                let dir = self.state.data_dir.as_deref().unwrap_or(&self.endpoint.paths.dir);
                format!("correct the file in {}, then run `ironpage endpoint start {name}`{RESET_ADVICE}", dir.display())
            }
        };
        Err(Error::Refused(format!("its configuration keeps Postgres from starting: {line}; {way_out}")))
    }
}
