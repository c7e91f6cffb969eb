//! The output of initdb, which is kept because every new tenant begins with a copy of it.

mod cache;

use crate::context::Context;
use crate::data_dir::DataDirectory;
use crate::error::Result;
use crate::settings::Settings;
use crate::timeline;
use cache::Cache;
use ironpage_endpoint::error::{self, AtPath};
use ironpage_endpoint::installed::server_version;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::random::random;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error as EndpointError, progress, sys};
use ironpage_layout::{TenantId, TimelineId};
use ironpage_storage_client::{Identity, Peer};
use std::env;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;
use zerocopy::little_endian::U64;

/// Arguments of initdb, besides the locale, which determines the encoding.
const ARGUMENTS: [&str; 5] = ["-U", "postgres", "--no-sync", "-A", "trust"];
/// Locale of new clusters.
const LOCALE: &str = "C.UTF-8";

/// A directory that initdb made and shut down cleanly. It belongs to the user who runs `ironpage`: somebody who gets hold of
/// Postgres's user through SQL cannot change it.
#[derive(Clone, PartialEq, Debug)]
pub struct Template {
    pub directory: DataDirectory,
    pub postgres_version: u32,
}

impl Template {
    /// The template of the installed server, made now if there is none yet.
    pub fn of(context: &Context, programs: &Programs, owner: &Owner) -> Result<Template> {
        Template::in_locale(context, programs, owner, LOCALE)
    }

    /// Like [`Template::of`], but with the databases and settings that initdb makes for another locale.
    pub(crate) fn in_locale(context: &Context, programs: &Programs, owner: &Owner, locale: &str) -> Result<Template> {
        let postgres_version = server_version(&programs.postgres_bindir)?;
        let name = format!("{postgres_version}-{:016x}", conditions(programs, locale)?);
        let make = |dir: &Path| -> Result<()> {
            progress::line("template: initdb, once for this server version and locale");
            initdb(programs, owner, dir, locale, &context.logs.join("initdb.log"))?;
            Ok(owner.take(dir)?)
        };
        let kept = Cache::of_user(owner).and_then(|cache| cache.get(&name, make).ok());
        let dir = match kept {
            Some(dir) => dir,
            // The cache that all clusters share cannot be used, or is full. Keep the template in this cluster.
            None => Cache::at(&context.templates())?.get(&name, make)?,
        };
        Ok(Template { directory: DataDirectory::open(&dir)?, postgres_version })
    }

    pub fn system_id(&self) -> u64 {
        self.directory.system_id()
    }

    /// Gives the template a system identifier of its own. Like Postgres's, it consists of the time and of bits that tell apart
    /// clusters of the same second (BootStrapXLOG, xlog.c). Only pg_control has to change, because none of the template's WAL is
    /// kept.
    pub(crate) fn for_new_tenant(mut self) -> Result<Template> {
        let mut low = [0; 4];
        random(&mut low)?;
        let seconds = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        self.directory.control.system_id = U64::new(seconds << 32 | u64::from(u32::from_le_bytes(low)));
        // The tenant's history begins a second after this time. With that of a cached initdb, a restore to a time before the
        // tenant existed would give an empty database instead of an error.
        self.directory.control.checkpoint_copy.time.set(seconds.cast_signed() - 1);
        Ok(self)
    }

    /// Makes a branch of a tenant at the pageserver, durably.
    pub(crate) fn import(&self, pageserver: &Peer, tenant: TenantId, name: &str) -> Result<()> {
        let mut timeline = TimelineId::default();
        random(&mut timeline.0)?;
        let identity = Identity { tenant, timeline, system_id: self.system_id(), postgres_version: self.postgres_version };
        // initdb has found out the machine's time zone, the order of dates, and the language of text searches.
        let settings = Settings::of_directory(&self.directory.dir, None)?.of_data();
        timeline::create(pageserver, identity, name, &self.directory, &settings).map(drop)
    }
}

/// A hash of everything that initdb's result depends on: the programs, its arguments, the C library, whose collation versions are
/// stored in the catalogs, and the time zone, which initdb writes to postgresql.conf.
fn conditions(programs: &Programs, locale: &str) -> Result<u64> {
    let mut hasher = DefaultHasher::new();
    (ARGUMENTS, locale, sys::libc_version()).hash(&mut hasher);
    for name in ["initdb", "postgres"] {
        let program = programs.postgres(name);
        let about = fs::metadata(&program).at("look at", &program)?;
        (program, about.len(), about.mtime(), about.mtime_nsec()).hash(&mut hasher);
    }
    let localtime = Path::new("/etc/localtime");
    (env::var_os("TZ"), fs::canonicalize(localtime).ok(), fs::read(localtime).ok()).hash(&mut hasher);
    Ok(hasher.finish())
}

fn initdb(programs: &Programs, owner: &Owner, dir: &Path, locale: &str, log: &Path) -> Result<()> {
    owner.create_dir(dir)?;
    let output = File::create(log).at("create", log)?;
    let errors = output.try_clone().at("open", log)?;
    let program = programs.postgres("initdb");
    let mut command = Command::new(&program);
    command.arg("-D").arg(dir).arg("--locale").arg(locale).args(ARGUMENTS);
    command.current_dir("/").stdin(Stdio::null()).stdout(output).stderr(errors);
    let status = owner.run_as(&mut command).status().map_err(|source| EndpointError::Program { program, source })?;
    if !status.success() {
        let tail = error::log_tail(log);
        return Err(EndpointError::DiedAtStart {
            name: "initdb".into(),
            status: status.to_string(),
            log: log.to_path_buf(),
            tail,
        }
        .into());
    }
    Ok(())
}
