//! Refuses a form that arrives twice. Browsers send a POST again by themselves if a reused connection closes without an answer.

use crate::accounts::secrets::sha256;
use crate::error::{Error, Result};
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// The repetition follows within the time of one request, so only the latest forms count.
const KEPT_MAX: usize = 4096;

static SEEN: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// `token` is the field `once`. The script draws it whenever a form is sent, and forms that run SQL have one without the script too.
pub fn admit(token: &str) -> Result<()> {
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
