//! The private CA, which is a directory.
//!
//! ```text
//! ca.crt, ca.key              the CA; its key never leaves this directory
//! token.key, token-keys.pub   the key that signs tokens; the public keys of that one and of the one before
//! issued/NAME.json            what was asked for, so that a renewal can repeat it
//! issued/NAME/                the credentials of one machine, to be copied there
//! secret-keys/                the control plane's keys for stored passwords (`secret_keys`)
//! machines.json               the machines that have joined (`registry`)
//! ```

use super::registry::Registry;
use super::storage::orders;
use super::storage::plan::Site;
use ironpage_agent_wire::machines::{MachineId, Role};
use ironpage_auth::ca::{self, Ca, Holder};
use ironpage_auth::certificate;
use ironpage_auth::credentials::{AUTHORITIES, IDENTITY, POSTGRES_IDENTITY, SIGNING_KEY, TOKEN_KEYS};
use ironpage_auth::issuance::{self, CERTIFICATE_DAYS, CertificateRequest};
use ironpage_auth::token::{Signer, Verifier, in_words};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result, progress};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

pub const CA_KEY: &str = "ca.key";
/// The key's name until `init` has written the other files. It tells an interrupted `init` from a lost key.
const UNFINISHED_KEY: &str = "ca.key.unfinished";
/// The agent issues a new certificate this long before the old one ends.
const RENEW_BEFORE: Duration = Duration::from_secs(30 * 86_400);

/// Whether the text has a certificate that needs no renewal yet.
pub(crate) fn lasts(pem: &[u8]) -> bool {
    certificate::expiry(pem).is_some_and(|end| end > SystemTime::now() + RENEW_BEFORE)
}

/// The path of a file that only a backup can bring back.
fn existing(dir: &Path, name: &str) -> Result<PathBuf> {
    let path = dir.join(name);
    match path.try_exists().at("find", &path)? {
        true => Ok(path),
        false => Err(Error::Refused(format!("{} is missing: put it back from a copy", path.display()))),
    }
}

pub(crate) fn signer(dir: &Path) -> Result<Signer> {
    let path = existing(dir, SIGNING_KEY)?;
    Signer::read(&path).map_err(|error| Error::Refused(format!("{error}. Put it back from a copy")))
}

/// The public keys of the tokens.
pub(crate) fn token_keys(dir: &Path) -> Result<String> {
    let path = existing(dir, TOKEN_KEYS)?;
    let keys = orders::read(&path).map(|text| text.0);
    keys.ok()
        .filter(|keys| Verifier::parse(keys).is_some())
        .ok_or_else(|| Error::Refused(format!("{} has no keys: put it back from a copy", path.display())))
}

/// The CA's certificate, in PEM format.
pub fn authority(dir: &Path) -> Result<String> {
    let path = existing(dir, AUTHORITIES)?;
    let pem = fs::read_to_string(&path).at("read", &path)?;
    let damaged = || Error::Refused(format!("{} has no certificate: put it back from a copy", path.display()));
    certificate::expiry(pem.as_bytes()).ok_or_else(damaged).map(|_| pem)
}

/// A certificate and key that only prove these names to clients. `None` if the CA is not on this machine.
pub(crate) fn issue_for_clients(dir: &Path, names: &[String]) -> Result<Option<String>> {
    if !dir.join(CA_KEY).exists() {
        return Ok(None);
    }
    Ok(Some(CaDir::open(dir)?.ca.issue(
        Holder::Postgres,
        "Ironpage",
        names,
        issuance::validity(SystemTime::now(), CERTIFICATE_DAYS),
    )?))
}

/// A machine's address, and those that `ironpage certs issue` was given for it.
pub(crate) fn addresses_of(dir: &Path, name: &str, ip: IpAddr) -> Vec<String> {
    let order = files::read_json::<CertificateRequest>(&dir.join("issued").join(format!("{name}.json"))).ok().flatten();
    BTreeSet::from_iter(order.into_iter().flat_map(|order| order.addresses).chain([ip.to_string()])).into_iter().collect()
}

fn put(dir: &Path, name: &str, bytes: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    files::replace(&dir.join(name), bytes.as_ref(), mode, Lasting::Durable)
}

fn lock(dir: &Path) -> Result<File> {
    File::open(dir).and_then(|file| file.lock().map(|()| file)).at("lock", dir)
}

pub fn init(dir: &Path, days: u16) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).at("create directory", dir)?;
    let _lock = lock(dir)?;
    if dir.join(CA_KEY).exists() {
        return Err(Error::Refused(format!(
            "{} has a CA already, and a new one would lock all its machines out: `ironpage certs issue NAME` uses it",
            dir.display()
        )));
    }
    refuse_lost_key(dir)?;
    let (certificate, key) = Ca::generate(issuance::validity(SystemTime::now(), days))?;
    put(dir, UNFINISHED_KEY, key, 0o600)?;
    put(dir, AUTHORITIES, certificate, 0o644)?;
    add_signer(dir, "")?;
    // The key gets its name last, because that marks the CA as complete.
    let key = dir.join(CA_KEY);
    fs::rename(dir.join(UNFINISHED_KEY), &key).at("create", &key)?;
    files::sync_parent(&key)?;
    files::sync_parent(&std::path::absolute(dir).at("find", dir)?)
}

/// For a directory without the CA's key: fails if it has other files of a CA, which machines may still trust.
fn refuse_lost_key(dir: &Path) -> Result<()> {
    let is_used = Registry::path_in(dir).exists() || dir.join("issued").exists();
    let was_complete = dir.join(AUTHORITIES).exists() && !dir.join(UNFINISHED_KEY).exists();
    if is_used || was_complete {
        return Err(Error::Refused(format!(
            "{} is missing: put it back from a copy, because a new CA would lock all machines of this one out",
            dir.join(CA_KEY).display()
        )));
    }
    Ok(())
}

/// Makes a new signing key. `earlier` has the public keys that stay valid.
fn add_signer(dir: &Path, earlier: &str) -> Result<()> {
    let signer = Signer::generate()?;
    put(dir, TOKEN_KEYS, signer.public_line() + earlier, 0o644)?;
    put(dir, SIGNING_KEY, signer.secret_line(), 0o600)
}

/// A CA that is locked against other commands.
pub struct CaDir {
    dir: PathBuf,
    ca: Ca,
    _lock: File,
}

impl CaDir {
    pub fn open(dir: &Path) -> Result<CaDir> {
        Ok(CaDir { dir: dir.into(), ca: CaDir::read_key(dir)?, _lock: lock(dir)? })
    }

    pub(crate) fn read_key(dir: &Path) -> Result<Ca> {
        let path = dir.join(CA_KEY);
        let key = match fs::read_to_string(&path).at("read", &path) {
            Err(error) if error.is_not_found() => {
                refuse_lost_key(dir)?;
                return Err(Error::Refused(format!("there is no CA in {}: `ironpage certs init` creates one", dir.display())));
            }
            read => read?,
        };
        let damaged = || Error::Refused(format!("{} has no key: put it back from a copy", path.display()));
        Ca::with_key(&key).ok_or_else(damaged)
    }

    /// A certificate that names a machine and its roles, other than those of storage.
    pub(crate) fn certify(&self, id: MachineId, name: &str, roles: &BTreeSet<Role>, public_key: &[u8]) -> Result<String> {
        let names = roles
            .iter()
            .filter(|role| !role.is_storage())
            .map(|role| role.in_certificate())
            .chain([id.in_certificate()])
            .collect();
        Ok(self.ca.certify(public_key, name, names, issuance::validity(SystemTime::now(), CERTIFICATE_DAYS))?)
    }

    /// The same with the roles of storage, and the rights of a daemon.
    pub(crate) fn certify_daemons(&self, name: &str, site: &Site) -> Result<String> {
        let mut names = addresses_of(&self.dir, name, site.base.ip());
        names.extend(site.duties().map(|(role, _)| role.in_certificate()));
        names.extend([certificate::DAEMON_NAME.into(), certificate::machine_name(site.certified_as.0)]);
        Ok(self.ca.certify(&site.public_key, name, names, issuance::validity(SystemTime::now(), CERTIFICATE_DAYS))?)
    }

    /// A certificate for the pageserver host, with a new key.
    pub(crate) fn identity_of_host(&self, roles: &BTreeSet<Role>) -> Result<String> {
        let key = ca::generate_key()?;
        Ok(self.certify(MachineId::HOST, "Ironpage", roles, &ca::public_key(&key).expect("the key was just made"))? + &key)
    }

    /// The stored certificate requests for these machines, or for all.
    pub fn orders(&self, names: &[String]) -> Result<Vec<(String, CertificateRequest)>> {
        let (issued, mut all) = (self.dir.join("issued"), Vec::new());
        for entry in fs::read_dir(&issued).into_iter().flatten().flatten() {
            if let Some(name) = entry.file_name().to_str().and_then(|name| name.strip_suffix(".json")) {
                all.extend(files::read_json(&entry.path())?.map(|order| (name.to_string(), order)));
            }
        }
        let unknown = names.iter().find(|name| !all.iter().any(|(known, _)| known == *name));
        let is_unused = all.is_empty() && !Registry::path_in(&self.dir).exists();
        if let Some(name) = unknown.map(String::as_str).or(is_unused.then_some("NAME")) {
            return Err(Error::Refused(format!("nothing was issued for {name} yet: run `ironpage certs issue {name}`")));
        }
        all.retain(|(name, _)| names.is_empty() || names.contains(name));
        all.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(all)
    }

    /// Replaces the key that signs tokens. Tokens of the present key stay valid.
    pub fn rotate_signing_key(&self) -> Result<()> {
        let present = signer(&self.dir)?;
        add_signer(&self.dir, &present.public_line())
    }

    pub fn issue(&self, name: &str, order: &CertificateRequest) -> Result<PathBuf> {
        let out = self.dir.join("issued").join(name);
        DirBuilder::new().recursive(true).mode(0o700).create(&out).at("create directory", &out)?;
        files::write_json(&out.with_added_extension("json"), order, Lasting::Durable)?;
        let read = |name: &str| fs::read(self.dir.join(name)).at("read", &self.dir.join(name));
        let (addresses, valid) =
            ([&[name.to_string()], order.addresses.as_slice()].concat(), issuance::validity(SystemTime::now(), order.days));
        if let Some(end) = certificate::expiry(&read(AUTHORITIES)?).filter(|end| *end < valid.end) {
            progress::line(&format!("warning: the CA expires at {}, and this certificate with it", in_words(end)));
        }
        // A daemon may be watching this directory. It must know a public key before the first token is signed with it.
        for public in [AUTHORITIES, TOKEN_KEYS] {
            put(&out, public, read(public)?, 0o644)?;
        }
        // A copy keeps these modes. On its machine, the daemons are in the file's group.
        put(&out, IDENTITY, self.ca.issue(Holder::Daemon, name, &addresses, valid.clone())?, 0o640)?;
        if order.signer {
            put(&out, POSTGRES_IDENTITY, self.ca.issue(Holder::Postgres, name, &addresses, valid)?, 0o600)?;
            put(&out, SIGNING_KEY, read(SIGNING_KEY)?, 0o600)?;
        } else {
            [POSTGRES_IDENTITY, SIGNING_KEY].iter().try_for_each(|name| files::remove_if_there(&out.join(name)))?;
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_that_has_lost_its_key_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        init(dir, 1).unwrap();
        let contents = || [AUTHORITIES, TOKEN_KEYS, SIGNING_KEY].map(|name| fs::read(dir.join(name)).unwrap());
        let before = contents();
        fs::remove_file(dir.join(CA_KEY)).unwrap();
        for error in [init(dir, 1).unwrap_err(), CaDir::open(dir).map(drop).unwrap_err()] {
            assert!(error.to_string().contains("ca.key is missing: put it back from a copy"), "{error}");
        }
        assert_eq!(contents(), before);

        fs::remove_file(dir.join(AUTHORITIES)).unwrap();
        fs::write(Registry::path_in(dir), "{}").unwrap();
        init(dir, 1).unwrap_err();
    }

    #[test]
    fn advises_the_backup_for_each_missing_or_damaged_file() {
        for name in [AUTHORITIES, TOKEN_KEYS, SIGNING_KEY] {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path();
            init(dir, 1).unwrap();
            let check = || {
                let error = authority(dir).and(token_keys(dir)).and(signer(dir).map(drop)).unwrap_err().to_string();
                assert!(error.contains(name) && error.ends_with("it back from a copy"), "{error}");
            };
            fs::write(dir.join(name), "").unwrap();
            check();
            fs::remove_file(dir.join(name)).unwrap();
            check();
        }
    }

    #[test]
    fn an_interrupted_init_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        // A directory in the place of the last file but one interrupts it.
        fs::create_dir(dir.join(SIGNING_KEY)).unwrap();
        init(dir, 1).unwrap_err();
        assert!(dir.join(AUTHORITIES).exists());
        assert!(CaDir::open(dir).map(drop).unwrap_err().to_string().contains("`ironpage certs init` creates one"));

        fs::remove_dir(dir.join(SIGNING_KEY)).unwrap();
        init(dir, 1).unwrap();
        CaDir::open(dir).unwrap();
        assert!(!dir.join(UNFINISHED_KEY).exists());
    }
}
