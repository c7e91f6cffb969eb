//! Tests the host's keys for the store before the other pageservers get them, so that wrong ones do not replace good ones.
//!
//! `DIR/control/store-keys.sha256` has the hash of the last keys that passed. It is only a hint: without it, they are tested again.

use super::config::Config;
use super::{Kind, orders};
use crate::machine::settings::Machine;
use crate::machine::{secrets, service_files};
use crate::mutex::lock;
use ironpage_agent_wire::machines::Secret;
use ironpage_bucket::Failure;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{Error, Result};
use ironpage_io::time::timeout;
use ironpage_s3::Location;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const FILE: &str = "store-keys.sha256";
const ANSWER_PATIENCE: Duration = Duration::from_secs(3);
/// Only this machine may be cut off from the store, while the old keys expire on the others. So untested keys go out after this.
const HOLD_MAX: Duration = Duration::from_secs(600);

/// The hash of the last keys that passed, in case the disk is full.
static PASSED: Mutex<String> = Mutex::new(String::new());
/// The hash of the keys about which the store has been silent, and since when.
static UNANSWERED: Mutex<Option<(String, Instant)>> = Mutex::new(None);

/// The host's way to the store. The hash covers the address, the keys and the store's CA.
pub(super) struct StoreKeys {
    location: Location,
    hash: String,
}

enum Reply {
    Accepted,
    Refused(String),
    Silent(String),
}

impl StoreKeys {
    pub(super) fn new(config: &Config<'_>, files: &orders::Files) -> StoreKeys {
        let location = Location {
            url: config.text("bucket").unwrap_or_default(),
            endpoint: config.text("s3_endpoint"),
            region: config.text("s3_region"),
            credentials: config.path("s3_credentials"),
            ca: config.path("s3_ca"),
            addressing: config.text("s3_addressing").and_then(|text| text.parse().ok()),
            key_file: None,
        };
        let of_store = orders::SHARED_FILES.into_iter().filter(|(setting, _)| setting.starts_with("s3_"));
        let texts: Vec<Option<&Secret>> = of_store.map(|(_, name)| files.get(name)).collect();
        StoreKeys { hash: secrets::hash(serde_json::json!([location, texts]).to_string().as_bytes()), location }
    }

    pub(super) fn have_passed(&self, machine: &Machine) -> bool {
        let mut passed = lock(&PASSED);
        if passed.is_empty() {
            *passed = std::fs::read_to_string(service_files::private(machine, FILE)).unwrap_or_default();
        }
        *passed == self.hash
    }

    /// Lists a few objects, which may take seconds. The store's client reads the files itself, so `read_again` shows an edit meanwhile.
    pub(super) fn test(&self, machine: &Machine, read_again: impl FnOnce() -> Result<StoreKeys>) -> Result<()> {
        if self.have_passed(machine) {
            return Ok(());
        }
        let reply = ask(&self.location);
        if read_again()?.hash != self.hash {
            return Err(Error::Refused("the keys for the store have just changed, and are not tested yet".into()));
        }
        let settings = machine.places().file(Kind::Pageserver);
        self.judge(reply, &mut lock(&UNANSWERED), Instant::now(), &settings.display().to_string())?;
        lock(&PASSED).clone_from(&self.hash);
        let _ = files::replace(&service_files::private(machine, FILE), self.hash.as_bytes(), 0o600, Lasting::Durable);
        Ok(())
    }

    fn judge(&self, reply: Reply, unanswered: &mut Option<(String, Instant)>, now: Instant, settings: &str) -> Result<()> {
        let file = self.location.credentials.clone().unwrap_or_default();
        let (file, since) = (file.display(), unanswered.take().filter(|(hash, _)| *hash == self.hash).map_or(now, |(_, at)| at));
        match reply {
            Reply::Accepted => Ok(()),
            Reply::Refused(why) => Err(Error::Refused(format!(
                "the keys in {file} do not work, so the other machines keep theirs: {why}. Correct that file or {settings}, or put it \
                 back from another machine"
            ))),
            Reply::Silent(why) if now.duration_since(since) >= HOLD_MAX => {
                log::write(Level::Warn, &format!("the other machines get the keys in {file} untested: {why}"));
                Ok(())
            }
            Reply::Silent(why) => {
                *unanswered = Some((self.hash.clone(), since));
                Err(Error::Refused(format!(
                    "the keys in {file} cannot be tested: {why}. The other machines get them when the store answers, or after {} minutes",
                    HOLD_MAX.as_secs() / 60
                )))
            }
        }
    }
}

fn ask(location: &Location) -> Reply {
    let listing = async {
        let bucket = match location.open() {
            Ok(bucket) => bucket,
            // The file has a complete profile, which only the pageservers' AWS_PROFILE selects.
            Err(ironpage_s3::Error::Credentials { .. }) => return Reply::Accepted,
            Err(error) => return Reply::Refused(error.to_string()),
        };
        match timeout(ANSWER_PATIENCE, bucket.owners()).await {
            Ok(Ok(_)) => Reply::Accepted,
            Ok(Err(error)) if matches!(error.failure, Failure::Refused(_)) => Reply::Refused(error.to_string()),
            Ok(Err(error)) => Reply::Silent(error.to_string()),
            Err(_) => Reply::Silent("the store does not answer".into()),
        }
    };
    ironpage_io::run(ironpage_io::Config::default(), || listing).unwrap_or_else(|error| Reply::Silent(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_store_holds_new_keys_back_for_ten_minutes_and_a_refusal_for_good() {
        let (began, mut unanswered) = (Instant::now(), None);
        let mut passes = |hash: &str, reply: fn(String) -> Reply, minutes: u64| {
            let keys = StoreKeys { location: Location::default(), hash: hash.into() };
            keys.judge(reply(String::new()), &mut unanswered, began + Duration::from_secs(60 * minutes), "").is_ok()
        };
        assert_eq!([0, 9, 10].map(|minutes| passes("a", Reply::Silent, minutes)), [false, false, true]);
        // Other keys wait their own time, and so do keys after a refusal.
        assert_eq!([("b", 11), ("c", 22)].map(|(hash, minutes)| passes(hash, Reply::Silent, minutes)), [false; 2]);
        assert_eq!([passes("c", Reply::Refused, 99), passes("c", Reply::Silent, 100)], [false; 2]);
    }
}
