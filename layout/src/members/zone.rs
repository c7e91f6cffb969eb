//! The name of a group of machines that may fail together, such as a rack or a room.

use std::fmt;
use std::str::FromStr;

const LENGTH_MAX: usize = 32;

/// The name is stored inline, followed by zeros, so that rows with a zone can be copied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Zone([u8; LENGTH_MAX]);

impl FromStr for Zone {
    type Err = &'static str;

    /// Ignores case, because two spellings of one rack must not count as two zones.
    fn from_str(text: &str) -> Result<Zone, Self::Err> {
        if !(1..=LENGTH_MAX).contains(&text.len()) || !text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it)) {
            return Err("a zone has 1 to 32 letters, digits, '-', '_' or '.', like rack-1");
        }
        let mut name = [0; LENGTH_MAX];
        name[..text.len()].copy_from_slice(text.as_bytes());
        name.make_ascii_lowercase();
        Ok(Zone(name))
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(String::from_utf8_lossy(&self.0).trim_end_matches('\0'))
    }
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
