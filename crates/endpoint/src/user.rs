//! The user Postgres runs as: ourselves, or an unprivileged one if we are root.

use crate::error::{AtPath, Error, Result};
use crate::sys;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, fchown, lchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The owner of data directories. Everything that is created through this is private to that user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// `None`: we are that user ourselves, nothing changes hands.
    other: Option<(u32, u32)>,
    pub name: String,
}

impl Owner {
    /// `postgres`, or else `nobody`, if we are root; ourselves otherwise.
    pub fn of_postgres() -> Result<Owner> {
        if !sys::is_root() {
            return Ok(Owner::ourselves());
        }
        Owner::named("postgres")?.or(Owner::named("nobody")?).ok_or_else(|| Error::Missing {
            what: "an unprivileged user for Postgres".into(),
            way_out: "Postgres refuses to run as root, and /etc/passwd has neither 'postgres' nor 'nobody'; `adduser --system postgres` makes one".into(),
        })
    }

    pub fn ourselves() -> Owner {
        Owner { other: None, name: "you".into() }
    }

    /// A user and a group of this number, which need no entry in /etc/passwd. Only root can become it.
    pub fn numbered(id: u32) -> Owner {
        assert!(id != 0, "root is no unprivileged user");
        Owner { other: Some((id, id)), name: id.to_string() }
    }

    /// `None` if /etc/passwd has no such unprivileged user.
    pub fn named(name: &str) -> Result<Option<Owner>> {
        let path = Path::new("/etc/passwd");
        Ok(fs::read_to_string(path).at("read", path)?.lines().find_map(|line| {
            let mut fields = line.split(':');
            (fields.next() == Some(name)).then_some(())?;
            let uid = fields.nth(1)?.parse().ok().filter(|uid| *uid != 0)?;
            Some(Owner { other: Some((uid, fields.next()?.parse().ok()?)), name: name.to_string() })
        }))
    }

    /// Its user and group, if they are not our own.
    pub fn ids(&self) -> Option<(u32, u32)> {
        self.other
    }

    /// The command will run as this user. It does not get our `HOME`: libpq refuses TLS if it may not look for a certificate there
    /// (initialize_SSL, fe-secure-openssl.c).
    pub fn run_as<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        match self.other {
            Some((uid, gid)) => command.uid(uid).gid(gid).env_remove("HOME"),
            None => command,
        }
    }

    /// A new file of mode 0600.
    pub fn create_file(&self, path: &Path) -> Result<File> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path).at("create", path)?;
        self.give(&file, path)?;
        Ok(file)
    }

    /// Gives an open file or directory to this user.
    pub fn give(&self, file: &File, path: &Path) -> Result<()> {
        self.other.map_or(Ok(()), |(uid, gid)| fchown(file, Some(uid), Some(gid))).at("change the owner of", path)
    }

    /// A new directory of mode 0700. One that is there already is left as it is.
    pub fn create_dir(&self, path: &Path) -> Result<()> {
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists && path.is_dir() => return Ok(()),
            made => made.at("create directory", path)?,
        }
        if let Some((uid, gid)) = self.other {
            lchown(path, Some(uid), Some(gid)).at("change the owner of", path)?;
        }
        Ok(())
    }

    /// Takes over a tree that programs of this user made, so that nothing in it changes any more. The programs may have
    /// put links there, and we may read more than they, so a tree with links is refused.
    pub fn take(&self, path: &Path) -> Result<()> {
        if self.other.is_none() {
            return Ok(());
        }
        let kind = fs::symlink_metadata(path).at("look at", path)?.file_type();
        if !kind.is_dir() && !kind.is_file() {
            return Err(Error::Refused(format!("{} is neither a file nor a directory: somebody put it there", path.display())));
        }
        // Take a directory before its contents: from then on, nobody else can change the names in it.
        lchown(path, Some(0), Some(0)).at("change the owner of", path)?;
        if kind.is_dir() {
            fs::set_permissions(path, Permissions::from_mode(0o700)).at("change the mode of", path)?;
            for entry in fs::read_dir(path).at("list", path)? {
                self.take(&entry.at("list", path)?.path())?;
            }
        }
        Ok(())
    }

    /// Whether this user may enter `dir`, through all the directories above it.
    pub fn can_enter(&self, dir: &Path) -> bool {
        if self.other.is_none() {
            return true;
        }
        let mut test = Command::new("/usr/bin/test");
        test.arg("-x").arg(dir).stdin(Stdio::null()).current_dir("/");
        self.run_as(&mut test).status().is_ok_and(|status| status.success())
    }
}
