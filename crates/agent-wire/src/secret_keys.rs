//! The keys with which the control plane encrypts the secrets in its tables, and the text of their files.
//!
//! A line is a comment that begins with `#`, or `ironpage-secret-key-1 ID KEY` in hexadecimal. The id is the beginning of the key's
//! SHA-256, so it also shows damage.

use ring::digest::{SHA256, digest};
use std::path::Path;

/// The directory of the keys, within that of the CA.
pub const DIR: &str = "secret-keys";
pub const SUFFIX: &str = ".key";
const TAG: &str = "ironpage-secret-key-1";
/// The comment that tells the control plane which directory to name in its messages.
const ORIGIN: &str = "# Copied from ";
const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;

#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(pub [u8; KEY_BYTES]);

impl SecretKey {
    pub fn id(&self) -> String {
        hex(&digest(&SHA256, &self.0).as_ref()[..ID_BYTES])
    }

    pub fn line(&self) -> String {
        format!("{TAG} {} {}\n", self.id(), hex(&self.0))
    }

    fn parse(line: &str) -> Option<SecretKey> {
        let [TAG, id, digits] = Vec::from_iter(line.split_whitespace())[..] else { return None };
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
        let key = SecretKey(digits.as_bytes().chunks(2).map(byte).collect::<Option<Vec<_>>>()?.try_into().ok()?);
        (key.id() == id).then_some(key)
    }
}

#[derive(Default)]
pub struct KeyFile {
    /// The intact keys. The first one encrypts.
    pub keys: Vec<SecretKey>,
    /// In a copy: the directory on the pageserver host.
    pub origin: Option<String>,
    pub has_damaged_line: bool,
}

impl KeyFile {
    /// A file that cannot be read has no keys.
    pub fn read(path: &Path) -> KeyFile {
        KeyFile::parse(&std::fs::read(path).unwrap_or_default())
    }

    /// Ignores a byte-order mark and carriage returns, which a saved copy may have got.
    pub fn parse(bytes: &[u8]) -> KeyFile {
        let mut file = KeyFile::default();
        for line in String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').lines().map(str::trim) {
            if let Some(origin) = line.strip_prefix(ORIGIN) {
                file.origin = Some(origin.into());
            } else if let Some(key) = SecretKey::parse(line) {
                file.add([key]);
            } else if !line.is_empty() && !line.starts_with('#') {
                file.has_damaged_line = true;
            }
        }
        file
    }

    /// Appends the keys that it lacks.
    pub fn add(&mut self, keys: impl IntoIterator<Item = SecretKey>) {
        for key in keys {
            if !self.keys.contains(&key) {
                self.keys.push(key);
            }
        }
    }

    pub fn text(&self) -> String {
        let origin = self.origin.iter().map(|origin| format!("{ORIGIN}{}\n", origin.replace('\n', " ")));
        origin.chain(self.keys.iter().map(SecretKey::line)).collect()
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_key_survives_an_editor_and_no_changed_or_missing_character_gives_another_key() {
        let key = SecretKey([0xa7; KEY_BYTES]);
        let line = key.line();
        let edited = KeyFile::parse(format!("\u{feff}# mine\r\n\r\n  {}\r\n", line.trim()).as_bytes());
        assert!(edited.keys == [key] && !edited.has_damaged_line);
        for index in 1..line.len() - 1 {
            let mut changed = line.clone().into_bytes();
            changed[index] ^= 1;
            for file in [KeyFile::parse(&changed), KeyFile::parse(&line.as_bytes()[..index])] {
                assert!(file.keys.is_empty() && file.has_damaged_line, "at {index}");
            }
        }
    }
}
