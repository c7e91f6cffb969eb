//! Reads and writes a key file. It has `NAME=VALUE` lines, which docs/operations/encryption.md lists. The first `KEY` or
//! `VAULT_ADDR` wraps, and all of them unwrap.

use super::vault::{self, Settings, Token};
use crate::Error;
use crate::credentials::read_text;
use ironpage_bucket::encryption::MasterKey;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

const KEY: &str = "KEY";
const ADDRESS: &str = "VAULT_ADDR";
const TOKEN: &str = "VAULT_TOKEN";
const TOKEN_FILE: &str = "VAULT_TOKEN_FILE";
const CA: &str = "VAULT_CACERT";
const NAMESPACE: &str = "VAULT_NAMESPACE";
const MOUNT: &str = "TRANSIT_MOUNT";
const PREFIX: &str = "TRANSIT_KEY_PREFIX";
const ROTATION: &str = "TRANSIT_ROTATION";
const FOR_VAULT: [&str; 8] = [ADDRESS, TOKEN, TOKEN_FILE, CA, NAMESPACE, MOUNT, PREFIX, ROTATION];
const HEADING: &str = "# The keys of an encrypted Ironpage bucket. Without this file, the bucket cannot be restored.\n";

/// Does not implement `Debug`, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyFile {
    /// Never empty.
    wrappers: Vec<Wrapper>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Wrapper {
    Master(MasterKey),
    Vault(Settings),
}

impl KeyFile {
    pub fn generate() -> KeyFile {
        KeyFile { wrappers: vec![Wrapper::Master(MasterKey::generate())] }
    }

    /// Blocks.
    pub fn read(path: &Path) -> Result<KeyFile, Error> {
        read_text(path).and_then(|text| KeyFile::parse(&text)).map_err(|problem| Error::KeyFile { file: path.into(), problem })
    }

    /// An error never repeats a line, which may be a secret.
    pub fn parse(text: &str) -> Result<KeyFile, String> {
        let (mut wrappers, mut values, mut place_of_vault) = (Vec::new(), BTreeMap::new(), 0);
        let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        for (number, line) in lines {
            let wrong = |why: &str| format!("line {number}: {why}");
            let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=').unwrap_or((KEY, line));
            let (name, value) = (name.trim(), value.trim().trim_matches(['"', '\'']));
            if name == KEY {
                let key = value.parse().map_err(|why| wrong(&format!("{why}. Compare it with the saved copy")))?;
                wrappers.push(Wrapper::Master(key));
            } else if !FOR_VAULT.contains(&name) {
                return Err(wrong(&format!("the name is none of {KEY}, {}", FOR_VAULT.join(", "))));
            } else if values.insert(name, value).is_some() {
                return Err(wrong(&format!("{name} is there twice")));
            } else if name == ADDRESS {
                place_of_vault = wrappers.len();
            }
        }
        if !values.is_empty() {
            wrappers.insert(place_of_vault, Wrapper::Vault(settings_of(&values)?));
        }
        if wrappers.is_empty() {
            return Err("it has no key. Put the saved copy back".into());
        }
        Ok(KeyFile { wrappers })
    }

    pub fn secret_text(&self) -> String {
        let mut text = String::from(HEADING);
        for wrapper in &self.wrappers {
            let lines = match wrapper {
                Wrapper::Master(key) => vec![(KEY, Some(key.secret_text()))],
                Wrapper::Vault(settings) => lines_of(settings),
            };
            for (name, value) in lines.into_iter().filter_map(|(name, value)| Some((name, value?))) {
                let _ = writeln!(text, "{name}={value}");
            }
        }
        text
    }

    /// The name of the key that wraps.
    pub fn label(&self) -> String {
        self.first().label()
    }

    /// The names of the keys that only unwrap.
    pub fn old_labels(&self) -> Vec<String> {
        self.wrappers[1..].iter().map(Wrapper::label).collect()
    }

    /// Whether the file has the key that wraps, and not only its address.
    pub fn is_local(&self) -> bool {
        matches!(self.first(), Wrapper::Master(_))
    }

    /// Gives the file a new key that wraps. The old ones still unwrap.
    pub fn rotate(&mut self) {
        match &mut self.wrappers[0] {
            Wrapper::Master(_) => self.wrappers.insert(0, Wrapper::Master(MasterKey::generate())),
            Wrapper::Vault(settings) => settings.rotation = settings.rotation.wrapping_add(1),
        }
    }

    /// Keeps only the key that wraps.
    pub fn retire(&mut self) {
        self.wrappers.truncate(1);
    }

    pub(super) fn first(&self) -> &Wrapper {
        &self.wrappers[0]
    }

    pub(super) fn master_keys(&self) -> impl Iterator<Item = &MasterKey> {
        self.wrappers.iter().filter_map(|wrapper| if let Wrapper::Master(key) = wrapper { Some(key) } else { None })
    }

    pub(super) fn vault(&self) -> Option<&Settings> {
        self.wrappers.iter().find_map(|wrapper| if let Wrapper::Vault(settings) = wrapper { Some(settings) } else { None })
    }
}

impl Wrapper {
    fn label(&self) -> String {
        match self {
            Wrapper::Master(key) => key.label(),
            Wrapper::Vault(settings) => format!("{}{}", vault::LABEL, settings.rotation),
        }
    }
}

fn settings_of(values: &BTreeMap<&str, &str>) -> Result<Settings, String> {
    let text = |name| values.get(name).filter(|value| !value.is_empty()).map(|value| value.to_string());
    let path = |name| match text(name) {
        Some(path) if !path.starts_with('/') => Err(format!("{name} must be an absolute path")),
        path => Ok(path.map(Into::into)),
    };
    let name_in_url = |name, default: &str, also: &str| {
        let is_plain = |value: &String| value.chars().all(|it| it.is_ascii_alphanumeric() || also.contains(it));
        Some(text(name).unwrap_or(default.into())).filter(is_plain).ok_or(format!("{name} takes only letters, digits and {also}"))
    };
    let token = match (text(TOKEN), path(TOKEN_FILE)?) {
        (Some(token), None) => Token::Text(token),
        (None, Some(path)) => Token::File(path),
        _ => return Err(format!("Vault needs either {TOKEN} or {TOKEN_FILE}")),
    };
    let address = text(ADDRESS).ok_or(format!("Vault needs {ADDRESS}, like https://vault.example.com:8200"))?;
    let address = vault::check_address(&address).map_err(|why| format!("{ADDRESS} {why}"))?;
    Ok(Settings {
        address,
        token,
        ca: path(CA)?,
        namespace: text(NAMESPACE),
        mount: name_in_url(MOUNT, "transit", "-_/")?.trim_matches('/').into(),
        key_prefix: name_in_url(PREFIX, "ironpage-", "-_")?,
        rotation: text(ROTATION).map_or(Ok(0), |text| text.parse()).map_err(|_| format!("{ROTATION} must be a number"))?,
    })
}

fn lines_of(settings: &Settings) -> Vec<(&'static str, Option<String>)> {
    let Settings { address, token, ca, namespace, mount, key_prefix, rotation } = settings.clone();
    vec![
        (ADDRESS, Some(address)),
        match token {
            Token::Text(token) => (TOKEN, Some(token)),
            Token::File(path) => (TOKEN_FILE, Some(path.display().to_string())),
        },
        (CA, ca.map(|path| path.display().to_string())),
        (NAMESPACE, namespace),
        (MOUNT, Some(mount)),
        (PREFIX, Some(key_prefix)),
        (ROTATION, Some(rotation.to_string())),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    const VAULT: &str = "export VAULT_ADDR=\"https://vault.example.com:8200/\"\r\nVAULT_TOKEN_FILE = /run/token\r\n";

    #[test]
    fn the_first_key_wraps_and_a_rotation_keeps_the_others() {
        let local = KeyFile::generate();
        let mut file = KeyFile::parse(&format!("{VAULT}{}", local.secret_text())).unwrap();
        file.rotate();
        assert_eq!((file.label(), file.old_labels()), ("vault-1".into(), vec![local.label()]));
        assert!(KeyFile::parse(&file.secret_text()) == Ok(file));
        let mut file = KeyFile::parse(&format!("{}{VAULT}", local.secret_text())).unwrap();
        file.rotate();
        assert_eq!(file.old_labels(), [local.label(), "vault-0".into()]);
        file.retire();
        assert!(file.old_labels().is_empty() && file.label() != local.label());
    }

    #[test]
    fn a_wrong_file_is_explained_without_its_secrets() {
        for (text, reason) in [
            ("# nothing", "no key"),
            ("\nKEY=0123456789ab-secret", "line 2: the key is cut short"),
            ("secret", "line 1: it is not a key"),
            ("secret==", "the name is none of"),
            ("VAULT_TOKEN=secret", "needs VAULT_ADDR"),
            ("VAULT_ADDR=https://vault", "either VAULT_TOKEN or"),
            ("VAULT_ADDR=http://10.0.0.1:8200\nVAULT_TOKEN=secret", "https"),
            ("VAULT_ADDR=https://me:secret@vault\nVAULT_TOKEN=secret", "https://HOST"),
            ("VAULT_ADDR=https://vault\nVAULT_TOKEN=secret\nVAULT_TOKEN=secret", "twice"),
            ("VAULT_ADDR=https://vault\nVAULT_TOKEN=secret\nTRANSIT_MOUNT=../sys", "only letters"),
        ] {
            let why = KeyFile::parse(text).err().unwrap();
            assert!(why.contains(reason) && !why.contains("secret"), "{text}: {why}");
        }
    }
}
