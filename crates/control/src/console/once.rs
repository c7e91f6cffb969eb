//! Refuses a form that arrives twice. Browsers send a POST again by themselves if a reused connection closes without an answer.

use crate::accounts::secrets::sha256;
use crate::error::{Error, Result};
use std::collections::VecDeque;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Instant;

/// The repetition follows within the time of one request, so only the latest forms count.
const KEPT_MAX: usize = 4096;

static SEEN: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Notes since when this process remembers forms.
pub fn begin() {
    LazyLock::force(&BEGUN);
}

pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// `token` is the field `once`: a time of this server's clock, a dot and a random text. The script makes it whenever a form is sent,
/// and forms that run SQL have one without the script too.
pub fn admit(token: &str) -> Result<()> {
    let made_ms = token.split_once('.').and_then(|(time, _)| time.parse::<i64>().ok());
    if made_ms.is_some_and(|made_ms| made_ms < now_ms() - BEGUN.elapsed().as_millis() as i64) {
        return Err(Error::conflict(
            "this request is from before the server's last start, and was not carried out now. If it was sent before, it may have \
             succeeded then: check that before you repeat it",
        ));
    }
    let (hash, mut seen) = (sha256(token), SEEN.lock().unwrap_or_else(PoisonError::into_inner));
    if seen.contains(&hash) {
        return Err(Error::conflict(
            "this request has arrived twice, as after a lost connection or a reload, and was not carried out again. The first one \
             may have succeeded: check that before you repeat it",
        ));
    }
    if seen.len() == KEPT_MAX {
        seen.pop_front();
    }
    seen.push_back(hash);
    Ok(())
}
