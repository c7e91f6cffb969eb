//! The keys for a store. They come from a file or from the environment, and never from the network.

// Files are read at the start, and later only in this crate's own threads.
#![allow(clippy::disallowed_methods)]

use crate::Error;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const SYSTEMD_NAME: &str = "ironpage-s3";
const FILE_BYTES_MAX: u64 = 1 << 20;
const READ_AGAIN_AFTER: Duration = Duration::from_secs(1);
const PROFILE_DEFAULT: &str = "default";

/// The names of each value in a file: Amazon's, which is also its environment variable, then those of rclone and s3cmd.
type Names = [&'static str; 3];
const ID: Names = ["AWS_ACCESS_KEY_ID", "ACCESS_KEY_ID", "ACCESS_KEY"];
const SECRET: Names = ["AWS_SECRET_ACCESS_KEY", "SECRET_ACCESS_KEY", "SECRET_KEY"];
const TOKEN: Names = ["AWS_SESSION_TOKEN", "SESSION_TOKEN", "ACCESS_TOKEN"];

/// Does not implement `Debug`, so that it cannot reach a log.
#[derive(Clone)]
pub(crate) struct Keys {
    pub id: String,
    pub secret: String,
    pub token: Option<String>,
}

/// The present keys, and the file in which newer ones may appear.
pub(crate) struct Source {
    keys: Keys,
    file: Option<PathBuf>,
    read_at: Instant,
}

impl Source {
    /// Takes `file`, or else the environment, or else the systemd credential.
    pub fn find(file: Option<&Path>) -> Result<Source, Error> {
        let file = match file {
            Some(file) => Some(file.to_owned()),
            None if variable(ID[0]).or(variable(SECRET[0])).is_some() => None,
            None => {
                let file = variable("CREDENTIALS_DIRECTORY").map(|directory| Path::new(&directory).join(SYSTEMD_NAME));
                Some(file.filter(|file| file.exists()).ok_or(Error::NoCredentials)?)
            }
        };
        let (place, keys) = match &file {
            Some(file) => (file.display().to_string(), read(file)),
            None => ("the environment".into(), collect(|names| variable(names[0]))),
        };
        let keys = keys.map_err(|problem| Error::Credentials { place, problem })?;
        // A pipe can be read only once.
        Ok(Source { keys, file: file.filter(|file| file.is_file()), read_at: Instant::now() })
    }

    /// May block. The previous keys stay in use while the file is missing or incomplete, as it is while an editor saves it.
    pub fn keys(&mut self) -> Keys {
        if self.read_at.elapsed() >= READ_AGAIN_AFTER {
            self.read_at = Instant::now();
            if let Some(Ok(keys)) = self.file.as_deref().map(read) {
                self.keys = keys;
            }
        }
        self.keys.clone()
    }
}

/// Checks the text of a credentials file. One complete profile is enough, because each reader has its own `AWS_PROFILE`.
pub fn check_credentials(text: &str) -> Result<(), String> {
    let complete = profiles(text).into_keys().find(|profile| parse(text, Some(profile)).is_ok());
    parse(text, complete).map(drop)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

fn read(file: &Path) -> Result<Keys, String> {
    parse(&read_text(file)?, variable("AWS_PROFILE").as_deref())
}

/// Blocks.
pub(crate) fn read_text(file: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(file)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    Ok(decode(&bytes))
}

/// PowerShell saves text as UTF-16.
fn decode(bytes: &[u8]) -> String {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&rest.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into(),
    }
}

/// Takes the only profile of a file, or else the `wanted` or default one.
fn parse(text: &str, wanted: Option<&str>) -> Result<Keys, String> {
    let mut profiles = profiles(text);
    let wanted = wanted.unwrap_or(PROFILE_DEFAULT);
    let values = match profiles.len() {
        0 | 1 => profiles.into_values().next().unwrap_or_default(),
        _ => profiles
            .remove(wanted)
            .ok_or(format!("there are several profiles, but no [{wanted}]; choose one with AWS_PROFILE"))?,
    };
    collect(|names| values.get(&names).map(|&value| value.into()))
}

fn profiles(text: &str) -> BTreeMap<&str, BTreeMap<Names, &str>> {
    let (mut profiles, mut profile) = (BTreeMap::<_, BTreeMap<_, _>>::new(), PROFILE_DEFAULT);
    for line in text.split(['\n', '\r']).map(str::trim) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            profile = name.trim().trim_start_matches("profile ").trim();
        } else if let Some((name, value)) = line.split_once(['=', ':']) {
            let (name, value) = (name.trim_start_matches("export").trim().to_uppercase(), unquote(value.trim()));
            if let Some(names) = [ID, SECRET, TOKEN].into_iter().find(|names| names.contains(&name.as_str()) && !value.is_empty())
            {
                profiles.entry(profile).or_default().insert(names, value);
            }
        }
    }
    profiles
}

/// Removes quotes, and a comment after the value.
fn unquote(value: &str) -> &str {
    let quoted = ['"', '\''].into_iter().find_map(|quote| Some(value.strip_prefix(quote)?.split_once(quote)?.0));
    let uncommented =
        || [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|mark| value.split(mark).next()).min_by_key(|text| text.len());
    quoted.or_else(|| uncommented().map(str::trim_end)).unwrap_or(value)
}

fn collect(value: impl Fn(Names) -> Option<String>) -> Result<Keys, String> {
    let required =
        |names: Names| value(names).ok_or(format!("{} is missing; set {}=ID and {}=SECRET", names[0], ID[0], SECRET[0]));
    let keys = Keys { id: required(ID)?, secret: required(SECRET)?, token: value(TOKEN) };
    // These two are sent in headers.
    for (names, value) in [(ID, Some(&keys.id)), (TOKEN, keys.token.as_ref())] {
        if value.is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(format!("{} contains a space or a character that is not ASCII; copy it again", names[0]));
        }
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_however_the_file_was_saved() {
        let texts = [
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s/+#=\nAWS_SESSION_TOKEN=",
            "\u{feff}[default]\r\naws_access_key_id = id\r\naws_secret_access_key = s/+#= ; new\r\n",
            "export AWS_ACCESS_KEY_ID=\"id\" # ours\n  export\tAWS_SECRET_ACCESS_KEY='s/+#=';\n# AWS_ACCESS_KEY_ID=old\n",
            "[store]\ntype = s3\naccess_key_id = id\nsecret_access_key = s/+#=\n[other]\ntype = local",
            "[a]\naccess_key=x\nsecret_key=y\n[ default ]\naccess_key: id\nsecret_key: s/+#=\n[b]\naccess_token=z",
        ];
        let utf16 = texts[1].encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in texts.map(Vec::from).into_iter().chain([utf16]) {
            let keys = parse(&decode(&bytes), None).unwrap();
            assert_eq!((&*keys.id, &*keys.secret, keys.token), ("id", "s/+#=", None));
        }
    }

    #[test]
    fn profiles_are_not_mixed_and_errors_repeat_no_value() {
        let two = "[a]\naccess_key=hush\n[profile b]\naccess_key=id\nsecret_key=hush\naws_session_token=t";
        assert_eq!(parse(two, Some("b")).unwrap().token.as_deref(), Some("t"));
        assert_eq!([two, "access_key=id", "garbage{"].map(|text| check_credentials(text).is_ok()), [true, false, false]);
        for (text, profile, expected) in [
            (two, None, "no [default]"),
            (two, Some("a"), "AWS_SECRET_ACCESS_KEY is missing"),
            ("id:hush", None, "AWS_ACCESS_KEY_ID is missing"),
            ("access_key=“hush”\nsecret_key=hush", None, "not ASCII"),
        ] {
            let error = parse(text, profile).err().unwrap();
            assert!(error.contains(expected) && !error.contains("hush"), "{error}");
        }
    }
}
