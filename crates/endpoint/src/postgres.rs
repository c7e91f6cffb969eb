//! The stock Postgres of an endpoint: its settings, its start, and when it is ready.

use crate::basebackup::{ORIGINS_MAX, Received};
use crate::branch_files::{AUTO_CONF, BranchFiles};
use crate::confine::confine;
use crate::error::{AtPath, Error, Result};
use crate::files;
use crate::log;
use crate::monitor::Link;
use crate::paths::{CACHE_NOTE_FILE, DataDir};
use crate::programs::Programs;
use crate::specification::{Remote, Specification};
use crate::sys;
use crate::user::Owner;
use ironpage_layout::Major;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_telemetry::notice;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// `trust` for everyone who reaches the machine's loopback, where the cluster listens.
const HBA: &str = "# Made by Ironpage. Edit it: it belongs to the branch, and every start has it again.\n\
    local all all trust\nhost all all 127.0.0.1/32 trust\nhost all all ::1/128 trust\n\
    local replication all trust\nhost replication all 127.0.0.1/32 trust\n";

/// Settings of an endpoint whose branch has no postgresql.conf. The extension is named for servers that are started by hand.
const DEFAULTS: &str = "# Made by Ironpage. Edit it, or use ALTER SYSTEM: both belong to the branch, and every start has them again.\n\
    shared_preload_libraries = 'ironpage'\n\
    log_line_prefix = '%m [%p] '\n";

/// Prepared transactions that an endpoint has room for, unless the branch had a server with room for more.
const PREPARED_MIN: usize = 64;

/// Replication connections that an endpoint accepts. The walproposer takes one more walsender.
const SUBSCRIBERS_MAX: usize = 32;

/// The text of a note in every data directory of an endpoint, so that nobody takes one for a complete data directory.
const CACHE_NOTE: &str = "This is the data directory of an Ironpage endpoint, and a cache: a server without Ironpage would\n\
    take the pages that are not in it for empty ones. `ironpage endpoint start` makes a new directory at\n\
    every start, `ironpage export` writes a whole one for other servers.\n";

/// Settings that the storage relies on. They are on the command line, where neither ALTER SYSTEM nor ALTER ROLE overrides them.
fn fixed_settings(specification: &Specification, data_dir: &DataDir, major: Major) -> Vec<(&'static str, String)> {
    let (address, paths) = (specification.address, &specification.paths);
    let safekeepers = specification.roster.safekeepers.iter().map(|it| it.address.to_string()).collect::<Vec<_>>().join(",");
    let mut settings = vec![
        ("listen_addresses", address.ip().to_string()),
        ("port", address.port().to_string()),
        ("unix_socket_directories", paths.socket_dir().map_or(String::new(), |dir| format!("\"{}\"", dir.display()))),
        ("dynamic_library_path", format!("{}:$libdir", paths.library_dir().display())),
        // The branch may have the configuration of a server whose data directory was elsewhere.
        ("data_directory", data_dir.path.display().to_string()),
        ("wal_level", "replica".into()),
        ("fsync", "off".into()),
        ("full_page_writes", "off".into()),
        ("restart_after_crash", "off".into()),
        ("logging_collector", "off".into()),
        ("synchronous_standby_names", "walproposer".into()),
        // Room for the walproposer, and for its slot, which keeps WAL until every safekeeper has it.
        ("max_wal_senders", "10".into()),
        ("max_replication_slots", ORIGINS_MAX.to_string()),
        ("max_slot_wal_keep_size", "-1".into()),
        // An archive of local WAL could contain WAL that no quorum has, and that a later start replaces.
        ("archive_mode", "off".into()),
        ("ironpage.safekeepers", safekeepers),
        ("ironpage.pageserver", specification.pageserver.address.to_string()),
        (major.formats().origins_setting, ORIGINS_MAX.to_string()),
    ];
    settings.extend(major.formats().fixed_settings.iter().map(|(name, value)| (*name, value.to_string())));
    settings
}

/// Settings that say who may connect, and how. They come after [`fixed_settings`], and override them.
fn access_settings(specification: &Specification) -> Vec<(&'static str, String)> {
    let text = |path: &Path| path.display().to_string();
    let mut settings = Vec::new();
    settings.extend(specification.credentials.as_deref().map(|dir| ("ironpage.credentials", text(dir))));
    settings.extend(specification.hba.as_deref().map(|file| ("hba_file", text(file))));
    if let Some(Remote { listen, identity }) = &specification.remote {
        let own = specification.address.ip();
        // Postgres keeps IPv4 out of its IPv6 sockets (StreamServerPort, libpq/pqcomm.c).
        let is_covered = *listen == own || listen.is_unspecified() && listen.is_ipv4();
        settings.extend([
            ("listen_addresses", if is_covered { listen.to_string() } else { format!("{own},{listen}") }),
            ("ssl", "on".into()),
            ("ssl_cert_file", text(identity)),
            ("ssl_key_file", text(identity)),
        ]);
    }
    if let Some(confinement) = &specification.confinement {
        settings.extend([("listen_addresses", String::new()), ("ssl", "off".into())]);
        settings.extend(confinement.settings.iter().cloned());
    }
    settings
}

/// Settings that depend on the branch's files, for the command line.
pub fn settings_beside(files: &BranchFiles<'_>, received: &Received) -> Result<Vec<(&'static str, String)>> {
    let mut settings = vec![("shared_preload_libraries", preload_libraries(files.setting("shared_preload_libraries")?))];
    // If Postgres starts with this setting off, it removes all commit timestamps (DeactivateCommitTs, commit_ts.c). A
    // branch may have been imported without its settings. So the last value stays until a file sets another.
    let control = ControlFile::read(&received.control)?;
    if files.setting("track_commit_timestamp")?.is_none() {
        settings.push(("track_commit_timestamp", if control.track_commit_timestamp == 0 { "off" } else { "on" }.into()));
    }
    // Postgres does not start with less room than the branch has prepared transactions.
    let asked = files.setting("max_prepared_transactions")?;
    if asked.is_none_or(|asked| asked.parse::<usize>().is_ok_and(|asked| asked < received.prepared.len())) {
        let before = usize::try_from(control.max_prepared_xacts.get()).unwrap_or(0);
        settings.push(("max_prepared_transactions", before.max(received.prepared.len()).max(PREPARED_MIN).to_string()));
    }
    Ok(settings)
}

/// The settings for logical decoding, if the branch has chosen it. Postgres does not start without them if it has `slots`.
pub fn decoding_settings(files: &BranchFiles<'_>, slots: &[String]) -> Result<Vec<(&'static str, String)>> {
    if !files.setting("wal_level")?.is_some_and(|level| level.eq_ignore_ascii_case("logical")) {
        if slots.is_empty() {
            return Ok(Vec::new());
        }
        let text = format!("wal_level stays logical, because the branch has replication slots: {}", slots.join(", "));
        log::write(log::Level::Warn, &text);
    }
    Ok(vec![("wal_level", "logical".into()), ("max_wal_senders", (SUBSCRIBERS_MAX + 1).to_string())])
}

/// The extension first, then what the configuration asks for.
fn preload_libraries(asked: Option<String>) -> String {
    let asked = asked.unwrap_or_default();
    let others = asked.split(',').map(str::trim).filter(|library| !library.is_empty() && *library != "ironpage");
    std::iter::once("ironpage").chain(others).collect::<Vec<_>>().join(", ")
}

/// Writes the configuration files that the branch does not have, and the note that the directory is a cache.
pub fn write_defaults(files: &mut BranchFiles<'_>, data_dir: &DataDir) -> Result<()> {
    let note = data_dir.path.join(CACHE_NOTE_FILE);
    data_dir.owner.create_file(&note)?.write_all(CACHE_NOTE.as_bytes()).at("write", &note)?;
    for (name, text) in [
        ("postgresql.conf", DEFAULTS),
        (AUTO_CONF, "# ALTER SYSTEM writes here.\n"),
        ("pg_hba.conf", HBA),
        ("pg_ident.conf", "# Made by Ironpage. Edit it: it belongs to the branch, and every start has it again.\n"),
    ] {
        files.add_default(name, text.as_bytes())?;
    }
    Ok(())
}

/// Makes every later start on the directory, or on a copy of it, fail, whatever its settings: a server reads
/// `backup_label` when it starts, and ends if the file is invalid (read_backup_label, xlogrecovery.c). So the present
/// server must have started before.
pub fn bar_further_starts(data_dir: &Path) -> Result<()> {
    let label = data_dir.join("backup_label");
    fs::hard_link(data_dir.join(CACHE_NOTE_FILE), &label).at("create", &label)
}

/// Makes the unix socket's directory, and removes what a killed postmaster left in it.
fn prepare_socket_dir(dir: &Path, port: u16, owner: &Owner) -> Result<()> {
    owner.create_dir(dir)?;
    for name in [format!(".s.PGSQL.{port}"), format!(".s.PGSQL.{port}.lock")] {
        files::remove_untrusted(&dir.join(name))?;
    }
    Ok(())
}

/// Starts the postmaster, with `more` settings that nothing overrides. It ends together with this thread, because
/// nobody else would watch it.
pub fn start(
    specification: &Specification,
    programs: &Programs,
    data_dir: &DataDir,
    more: Vec<(&'static str, String)>,
    link: Link,
) -> Result<Child> {
    if let Some(dir) = specification.paths.socket_dir() {
        prepare_socket_dir(&dir, specification.address.port(), &data_dir.owner)?;
    }
    let program = programs.postgres("postgres");
    let mut command = Command::new(&program);
    command.arg("-D").arg(&data_dir.path).current_dir("/").stdin(Stdio::null()).stdout(Stdio::inherit());
    for (name, value) in
        fixed_settings(specification, data_dir, programs.major).into_iter().chain(access_settings(specification)).chain(more)
    {
        command.arg("-c").arg(format!("{name}={value}"));
    }
    // The server must not depend on the environment of the user who started the endpoint.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("PG") || name.starts_with("LC_") || name == "LANG") {
            command.env_remove(name);
        }
    }
    // Debian's Postgres would tell systemd about itself.
    notice::VARIABLES.iter().for_each(|name| _ = command.env_remove(name));
    if let Some(confinement) = &specification.confinement {
        confine(&mut command, confinement)?;
    }
    command.env("LC_ALL", "C.UTF-8");
    data_dir.owner.run_as(&mut command);
    sys::in_own_session(&mut command);
    link.hand_to(&mut command);
    sys::dies_with_us(&mut command, libc::SIGQUIT);
    command.spawn().map_err(|source| Error::Program { program, source })
}

/// The content of postmaster.pid.
pub fn pid_file(data_dir: &Path) -> Option<String> {
    let bytes = files::read_untrusted(&data_dir.join("postmaster.pid"), 16 << 10).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Whether the postmaster says that it accepts connections: line 8 of postmaster.pid (utils/pidfile.h), as pg_ctl reads it.
pub fn is_ready(data_dir: &Path, pid: u32) -> bool {
    let Some(text) = pid_file(data_dir) else { return false };
    let mut lines = text.lines();
    lines.next() == Some(&pid.to_string()) && lines.nth(6).is_some_and(|status| status.trim() == "ready")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_extension_stays_preloaded_whatever_the_configuration_says() {
        let with = |text: &str| preload_libraries(Some(text.to_string()));
        assert_eq!(
            (preload_libraries(None), with(""), with("ironpage")),
            ("ironpage".into(), "ironpage".into(), "ironpage".into())
        );
        assert_eq!(with("pg_stat_statements,ironpage, auto_explain"), "ironpage, pg_stat_statements, auto_explain");
    }

    #[test]
    fn a_postmaster_is_ready_when_its_file_says_so() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let file = "17\n/data\n1\n5432\n/tmp\n127.0.0.1\n  123456    98\nready   \n";
        fs::write(dir.join("postmaster.pid"), file).unwrap();
        assert!(is_ready(dir, 17) && !is_ready(dir, 18));
        fs::write(dir.join("postmaster.pid"), file.replace("ready", "starting")).unwrap();
        assert!(!is_ready(dir, 17));
    }
}
