//! Imports a stock Postgres into a branch: streams a data directory that was shut down cleanly to the pageserver, item by item.
//! Every other source is turned into such a directory first. The template of `ironpage up` takes the same way.

use crate::archive::Archive;
use crate::context::Context;
use crate::data_dir::{self, DataDirectory, is_unrecovered_backup, major_of, programs_for, refuse};
use crate::error::{Error, Result};
use crate::locales::{self, collation_versions};
use crate::replication::Server;
use crate::scratch::{self, Scratch};
use crate::settings::{self, Division, Settings};
use crate::template::Template;
use crate::walk::Report;
use crate::{backup_manifest, backup_wal, resource_managers, tenant_name, timeline, upload};
use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::api::{Reach, Tenant};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::installed::server_version;
use ironpage_endpoint::names::check_name;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::progress;
use ironpage_endpoint::random::random;
use ironpage_endpoint::user::Owner;
use ironpage_layout::TimelineId;
use ironpage_storage_client::{Error as DaemonError, Identity};
use std::path::Path;
use std::time::{Duration, Instant};

const TENANT_NOTE: &str = "pg_hba.conf is not taken over: endpoints listen on 127.0.0.1 alone and, unless the cluster has TLS, ask nobody \
    there for a password. Where other users of this machine must not read the data, change pg_hba.conf in an endpoint's data \
    directory: it belongs to the branch";
const PROJECT_NOTE: &str = "pg_hba.conf is not taken over: every role with a password can log in through the proxy, unless `ironpage \
    endpoint set --allow` limits the addresses. In a project, `ironpage setting` takes the place of ALTER SYSTEM";

/// What `ironpage import` was asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request<'a> {
    /// A directory, a tar, or the URL of a server.
    pub source: &'a str,
    pub tenant: &'a str,
    pub branch: &'a str,
    /// Names both in messages, for a project. Its users do not know the names of the storage.
    pub shown_as: Option<&'a str>,
    /// Where copies are made. `None` means beside the endpoints' data directories.
    pub scratch: Option<&'a Path>,
    /// The source's postgresql.conf, if it is not in its data directory.
    pub config: Option<&'a Path>,
}

/// The name of a new tenant, taken from the source, if the user names none.
pub fn tenant_for(context: &Context, source: &str) -> Result<String> {
    check_form(source)?;
    let name = match Server::parse(source) {
        Some(_) => tenant_name::name_of_server(source)?,
        None => tenant_name::name_of_path(Path::new(source))?,
    };
    tenant_name::free_name(context, name)
}

/// `ironpage import`.
pub fn import(context: &Context, request: Request<'_>) -> Result<()> {
    check_form(request.source)?;
    check_name(request.tenant)?;
    check_name(request.branch)?;
    if request.config.is_some() && Server::parse(request.source).is_some() {
        return Err(Error::Refused(
            "a running server reports its own settings: leave out --config, or import its directory".into(),
        ));
    }
    let programs = Programs::find()?;
    // Check this before anything is copied, so that the user hears of it at once.
    let api = context.api();
    let known = api.find_tenant(request.tenant)?;
    if api.find_branch(request.tenant, request.branch)?.is_some() {
        return Err(Error::Refused(format!(
            "tenant '{}' has a branch '{}' already: choose another name with --tenant or --branch",
            request.tenant, request.branch
        )));
    }
    let prepared = Prepared::from(context, &programs, request)?;
    let (tenant, is_new) = match known {
        Some(tenant) => (tenant, false),
        None => (api.create_tenant(request.tenant, None)?, true),
    };
    let imported = prepared.import(context, &tenant, request);
    if imported.is_err() && is_new {
        // Nobody has seen the new tenant, so delete it. Report the first failure, not one of the cleanup.
        // The pageserver refuses until it has noticed that the import broke off.
        let is_refused = || matches!(api.delete_tenant(request.tenant, Reach::Alone), Err(EndpointError::Api { .. }));
        let deadline = Instant::now() + Duration::from_secs(5);
        while is_refused() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    imported?.lines().iter().for_each(|line| progress::line(line));
    progress::line(if request.shown_as.is_some() { PROJECT_NOTE } else { TENANT_NOTE });
    let uploaded =
        upload::wait(&context.api(), None, |of, branch| of.id != tenant.id || branch.name != request.branch || branch.has_base);
    if let Err(error) = uploaded {
        progress::line(&format!(
            "warning: only the pageserver's disk has the imported data, so keep the source until `ironpage status` shows it in the bucket: {error}"
        ));
    }
    Ok(())
}

/// Refuses a server that is not named by a URL as libpq takes it: it would count as a path, and messages would show its password.
fn check_form(source: &str) -> Result<()> {
    let keyword = source.split_once('=').map_or("", |(keyword, _)| keyword.trim());
    let is_keyword = !keyword.is_empty() && keyword.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    let may_be_server = is_keyword || source.contains("://");
    if !may_be_server || Server::parse(source).is_some() || Path::new(source).exists() {
        return Ok(());
    }
    Err(Error::Refused(
        "the source is neither an existing file or directory nor the URL of a server: write a server as postgres://USER:PASSWORD@HOST:PORT/DATABASE, followed by its other options, like ?sslmode=require&...".into(),
    ))
}

/// A source that is ready to be streamed. If it had to be copied, dropping this deletes the copy.
struct Prepared {
    directory: DataDirectory,
    /// The installed release of the source's major version.
    postgres_version: u32,
    scratch: Option<Scratch>,
    settings: Division,
    /// Says which indexes to rebuild, because this machine sorts text in another way than the source did.
    rebuilds: Vec<String>,
}

impl Prepared {
    fn from(context: &Context, programs: &Programs, request: Request<'_>) -> Result<Prepared> {
        let owner = Owner::of_postgres()?;
        let shown = request.source_shown();
        let path = Path::new(&shown);
        let (directory, scratch, mut settings) = directory(context, programs, &owner, path, request)?;
        let programs = &programs_for(path, directory.major, programs)?;
        let postgres_version = server_version(&programs.postgres_bindir)?;
        if settings.lacks_file {
            let locale = locales::usual(&directory.dir)?;
            let alike = Template::in_locale(context, programs, &owner, &locale)?.directory.dir;
            settings.guess(Settings::of_directory(&alike, None)?.of_data(), &locale);
        }
        let template = Template::of(context, programs, &owner)?.directory.dir;
        let usual = Settings::of_directory(&template, None)?.all;
        let rebuilds = locales::to_rebuild(&directory.dir, &collation_versions(&template)?)?;
        Ok(Prepared { directory, postgres_version, scratch, settings: settings::divide(&settings, &usual, programs), rebuilds })
    }

    fn import(self, context: &Context, tenant: &Tenant, request: Request<'_>) -> Result<Report> {
        let mut id = TimelineId::default();
        random(&mut id.0)?;
        let identity = Identity {
            tenant: tenant.id,
            timeline: id,
            system_id: self.directory.system_id(),
            postgres_version: self.postgres_version,
        };
        let place = format!("branch '{}' of tenant '{}'", request.branch, tenant.name);
        progress::line(&format!("importing {} into {}", request.source_shown(), request.shown_as.unwrap_or(&place)));
        let created = timeline::create(&context.pageserver, identity, request.branch, &self.directory, &self.settings.kept);
        let mut report = created.map_err(|error| match error {
            Error::Endpoint(EndpointError::Daemon(error @ (DaemonError::Broken { .. } | DaemonError::Unreachable { .. }))) => {
                Error::Refused(format!("{error}. `ironpage status` shows what is wrong. Correct that, and repeat the import"))
            }
            other => other,
        })?;
        report.slots.extend(self.scratch.iter().flat_map(|scratch| scratch.slots.iter().cloned()));
        report.notes.extend(self.settings.said);
        report.notes.extend(self.rebuilds);
        Ok(report)
    }
}

/// The source as a directory that can be streamed, and its server's settings. If the source has to be copied, the copy is in the
/// scratch directory. Refuses before the copy what this machine could not use, as far as a tar can be looked into.
fn directory(
    context: &Context,
    programs: &Programs,
    owner: &Owner,
    path: &Path,
    request: Request<'_>,
) -> Result<(DataDirectory, Option<Scratch>, Settings)> {
    let parent = request.scratch.unwrap_or(&context.compute_dir);
    // Postgres runs in another working directory, so it needs an absolute path.
    let parent = &std::path::absolute(parent).at("find", parent)?;
    let check = |dir: &Path| check_usable(dir, request.config, programs, owner);
    // `fill` makes the copy. It may return settings, which then count instead of those in the copy.
    let copied = |fill: &dyn Fn(&Scratch) -> Result<Option<Settings>>| {
        if !owner.can_enter(parent) {
            let way_out = "choose a directory that this user can enter, with `--scratch DIR`";
            let why = format!("Postgres runs as user {}, who cannot enter {}", owner.name, parent.display());
            return Err(refuse(path, why, way_out));
        }
        let mut scratch = Scratch::create(parent, owner)?;
        let data = scratch.data();
        let known = fill(&scratch)?;
        let recovered = || {
            data_dir::check_whole(&data)?;
            let settings = known.map_or_else(|| check(&data), Ok)?;
            if is_unrecovered_backup(&data) {
                backup_wal::check(&data, &settings.preloaded())?;
                let programs = &programs_for(path, major_of(&data)?, programs)?;
                let manifest = backup_manifest::find(&data)?;
                scratch.prepare_recovery()?;
                // A backup that was just taken from a server has not been stored anywhere.
                if Server::parse(request.source).is_none() {
                    backup_manifest::check(&scratch, manifest, programs)?;
                }
                scratch.recover(programs, path, &context.logs.join("import.log"))?;
            }
            let directory = DataDirectory::open(&data)?;
            locales::check_databases(&data)?;
            Ok((directory, settings))
        };
        let (directory, settings) = recovered().map_err(|error| named(error, path))?;
        Ok((directory, Some(scratch), settings))
    };
    if let Some(server) = Server::parse(request.source) {
        return copied(&|scratch| server.back_up(programs, scratch).map(Some));
    }
    if !path.join("PG_VERSION").is_file()
        && let Some(archive) = Archive::find(path)?
    {
        let outline = Scratch::create(parent, owner)?;
        if archive.unpack_outline(&outline)? {
            check_outline(&outline.data(), request.config, programs, owner).map_err(|error| named(error, path))?;
        }
        drop(outline);
        scratch::check_space(archive.unpacked_size()?, parent, path)?;
        return copied(&|scratch| archive.unpack(scratch).map(|()| None));
    }
    if is_unrecovered_backup(path) {
        data_dir::check(path)?;
        data_dir::check_tablespaces(path)?;
        let settings = check(path)?;
        backup_wal::check(path, &settings.preloaded())?;
        progress::line(&format!(
            "{} is a base backup that no server has recovered yet: a copy of it is recovered first",
            path.display()
        ));
        scratch::check_space(scratch::size_of(path)?, parent, path)?;
        return copied(&|scratch| scratch::copy(path, scratch).map(|()| Some(settings.clone())));
    }
    let directory = DataDirectory::open(path)?;
    Ok((directory, None, check(path)?))
}

/// Does the checks of [`check_usable`] on the few files that were taken out of a tar. If one is missing, this is no error yet: it
/// shows when everything is unpacked.
fn check_outline(dir: &Path, config: Option<&Path>, programs: &Programs, owner: &Owner) -> Result<()> {
    if !dir.join("global/pg_control").exists() {
        return Ok(());
    }
    match data_dir::read_control(dir).and_then(|_| check_usable(dir, config, programs, owner)) {
        Err(error) if error.is_not_found() => Ok(()),
        checked => checked.map(drop),
    }
}

/// Refuses what no endpoint on this machine could work with: locales and settings that the machine does not have, and extensions
/// that write WAL of their own kind. Returns the settings of the directory's server.
fn check_usable(dir: &Path, config: Option<&Path>, programs: &Programs, owner: &Owner) -> Result<Settings> {
    let programs = &programs_for(dir, major_of(dir)?, programs)?;
    let settings = Settings::of_directory(dir, config)?;
    resource_managers::check_libraries(dir, &settings.preloaded(), programs)?;
    locales::check_databases(dir)?;
    settings::check(dir, &settings::divide(&settings, &[], programs).kept, programs, owner)?;
    Ok(settings)
}

impl Request<'_> {
    /// The source without a password.
    fn source_shown(&self) -> String {
        Server::parse(self.source).map_or(self.source.to_string(), |server| server.name().display().to_string())
    }
}

/// Replaces the path of a copy in an error by that of its source.
fn named(error: Error, source: &Path) -> Error {
    match error {
        Error::NotImportable { why, way_out, .. } => refuse(source, why, way_out),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_connection_strings_are_refused_without_showing_the_password() {
        for source in [
            "host=db password=secret",
            " password = 'secret'",
            "jdbc:postgresql://db/shop?password=secret",
            "Postgres://u:secret@db",
        ] {
            let error = check_form(source).unwrap_err().to_string();
            assert!(error.contains("postgres://") && !error.contains("secret"), "{error}");
        }
        for source in ["postgres://u:p@db/shop?sslmode=require", "postgresql://", "/backups/day=5", "./a=b", "main", ""] {
            assert!(check_form(source).is_ok(), "{source}");
        }
    }
}
