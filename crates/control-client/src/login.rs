//! The stored login, and the variables that replace it in CI.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::https::{ANSWER, Https, Trust, Url};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::Read;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const FILE_NAME: &str = "login.json";
const AUTHORITY_BYTES_MAX: u64 = 1 << 20;

/// A server and its key. It has no `Debug`, so that the key is never printed.
#[derive(Serialize, Deserialize)]
pub struct Login {
    url: String,
    key: String,
    /// The CA of the server's certificate in PEM format, unless the system trusts it.
    authority: Option<String>,
}

impl Login {
    /// `url` is in the form that [`Url`] prints.
    pub fn new(url: &str, key: String, authority: Option<String>) -> Login {
        Login { url: url.into(), key, authority }
    }

    /// The login that the variables give, or else the stored one. A stored key is only sent to its own server.
    pub fn find() -> Result<Option<Login>> {
        let (key, authority) = (variable("IRONPAGE_KEY"), variable("IRONPAGE_CA"));
        let (url, stored) = match variable("IRONPAGE_URL") {
            Some(url) => {
                let url = Url::parse(&url)?.to_string();
                let stored = Login::stored().ok().flatten().filter(|stored| stored.url == url);
                (url, stored)
            }
            None => match Login::stored()? {
                Some(stored) => (stored.url.clone(), Some(stored)),
                None => return Ok(None),
            },
        };
        let (stored_key, stored_authority) = stored.map(|stored| (stored.key, stored.authority)).unzip();
        let no_key = || Error::Refused(format!("there is no key for {url}: set IRONPAGE_KEY, or run `ironpage login {url}`"));
        let key = key.or(stored_key).ok_or_else(no_key)?;
        let authority = authority.map(ca_of_variable).transpose()?.or(stored_authority.flatten());
        Ok(Some(Login { url, key, authority }))
    }

    fn stored() -> Result<Option<Login>> {
        // `sudo -u` may leave HOME at a directory that the user cannot enter. That user has no login.
        let Some(path) = path().ok().filter(|path| path.exists()) else { return Ok(None) };
        let damaged = |_| Error::Refused(format!("{} is damaged: run `ironpage login URL` or `ironpage logout`", path.display()));
        serde_json::from_slice(&fs::read(&path).at("read", &path)?).map_err(damaged)
    }

    /// Stores the login at [`path`], where only the user can read it.
    pub fn save(&self, path: &Path) -> Result<()> {
        store(path, format!("{:#}\n", serde_json::json!(self)).as_bytes(), 0o600)
    }

    pub fn client(&self) -> Result<Client> {
        let url = Url::parse(&self.url)?;
        let https = Https::new(&url, Trust::Authority(self.authority.as_deref()), ANSWER)?;
        Client::new(url, https, &self.key)
    }
}

/// The CA for a new login at `url`: from `file`, or else from IRONPAGE_CA, or else from an earlier login at that server.
pub fn choose_ca(url: &str, file: Option<&Path>) -> Result<Option<String>> {
    let earlier = || Login::stored().ok().flatten().filter(|stored| stored.url == url)?.authority;
    Ok(match (file, variable("IRONPAGE_CA")) {
        (Some(file), _) => Some(read_ca(file)?),
        (None, Some(value)) => Some(ca_of_variable(value)?),
        (None, None) => earlier(),
    })
}

/// The file of the stored login. It may not exist.
pub fn path() -> Result<PathBuf> {
    Ok(config_dir()?.join(FILE_NAME))
}

/// Removes the login at [`path`]. Returns whether there was one.
pub fn remove(path: &Path) -> Result<bool> {
    if !path.exists() {
        return Ok(false);
    }
    fs::remove_file(path).at("remove", path)?;
    Ok(true)
}

/// Keeps a CA in a file, for libpq. The name depends on the content, so connection strings with it stay valid.
pub fn store_ca(pem: &str) -> Result<PathBuf> {
    let digest = ring::digest::digest(&ring::digest::SHA256, pem.as_bytes());
    let name: String = digest.as_ref().iter().take(10).map(|byte| format!("{byte:02x}")).collect();
    let path = config_dir()?.join(format!("ca-{name}.crt"));
    if fs::read_to_string(&path).ok().as_deref() != Some(pem) {
        store(&path, pem.as_bytes(), 0o644)?;
    }
    Ok(path)
}

fn store(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let dir = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(dir).at("create directory", dir)?;
    Ok(files::replace(path, bytes, mode, Lasting::Durable)?)
}

/// The XDG Base Directory Specification says to ignore relative paths.
fn config_dir() -> Result<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")));
    Ok(base
        .ok_or_else(|| Error::Refused("there is no place for Ironpage's files: set HOME or XDG_CONFIG_HOME".into()))?
        .join("ironpage"))
}

/// An empty variable counts as unset, because CI systems pass missing secrets that way.
pub fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().trim().to_string()).filter(|value| !value.is_empty())
}

/// IRONPAGE_CA has a certificate, or the path of one.
fn ca_of_variable(value: String) -> Result<String> {
    if value.contains("-----BEGIN") { Ok(value) } else { read_ca(Path::new(&value)) }
}

fn read_ca(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(AUTHORITY_BYTES_MAX).read_to_end(&mut bytes)).at("read the CA file", path)?;
    let pem = String::from_utf8_lossy(&bytes).into_owned();
    if pem.contains("PRIVATE KEY-----") {
        return Err(Error::Refused(format!("{} has a private key: give only the CA's certificate, ca.crt", path.display())));
    }
    Ok(pem)
}
