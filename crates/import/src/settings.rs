//! The settings of a source. Those that belong to its data are imported, and the user is told of the others.
//!
//! A server has settings in postgresql.conf and the files that it includes, in postgresql.auto.conf, which overrides these, and
//! on the command line of its last start, which overrides both. What `ALTER DATABASE` and `ALTER ROLE` set is data.

use crate::data_dir::refuse;
use crate::error::Result;
use crate::resource_managers::{file_of, names};
use crate::sender::Sender;
use ironpage_endpoint::Error as EndpointError;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::user::Owner;
use ironpage_layout::file::FilePath;
use ironpage_layout::postgres::settings::{self, Include, Line, Scope, Setting};
use ironpage_layout::wire::basebackup::Item;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

/// How deep files may include others (CONF_FILE_MAX_DEPTH, utils/conffiles.h).
const DEPTH_MAX: usize = 10;
/// Where Debian keeps the configuration of its clusters, in a directory VERSION/NAME for each.
const DEBIAN: &str = "/etc/postgresql";
/// Libraries that act on their own, and on other servers too. A copy of a database must not do that.
const ACTIVE_LIBRARIES: [&str; 4] = ["pg_cron", "pglogical", "pg_failover_slots", "repmgr"];

/// The first lines of the branch's postgresql.conf.
const HEADER: &str = "# Made by `ironpage`, with the settings that belong to the data. Edit it, or use ALTER SYSTEM: both belong to\n\
    # the branch, and every start has them again.\n";

/// The settings of a server.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Settings {
    /// One entry for each name.
    pub all: Vec<Setting>,
    /// Why some of them may not be known.
    pub unknown: Vec<String>,
    /// No postgresql.conf was found.
    pub lacks_file: bool,
}

impl Settings {
    /// Reads the settings of the server whose data directory is `dir`, or a copy of it. `config` is the server's postgresql.conf,
    /// if the user named it.
    pub fn of_directory(dir: &Path, config: Option<&Path>) -> Result<Settings> {
        let (mut all, mut unknown) = (Vec::new(), Vec::new());
        let arguments = last_arguments(dir);
        let main = match config {
            Some(named) => Some(named.to_path_buf()),
            None => main_file(dir, &arguments),
        };
        if let Some(main) = &main {
            read(main, 0, &mut all, &mut unknown)?;
        }
        let auto = dir.join("postgresql.auto.conf");
        if auto.is_file() {
            read(&auto, 0, &mut all, &mut unknown)?;
        }
        all.extend(arguments);
        Ok(Settings { all: settings::last_of_each(all), unknown, lacks_file: main.is_none() })
    }

    /// Uses `likely` for whatever no file says: most servers keep the settings that initdb found for their locale.
    pub fn guess(&mut self, likely: Vec<Setting>, locale: &str) {
        let why = format!(
            "it has no postgresql.conf, which Debian keeps in {DEBIAN}, so dates, times and text searches are as initdb sets them for {locale}; `--config FILE` takes the server's own"
        );
        self.unknown.push(why);
        let known = std::mem::take(&mut self.all);
        self.all = settings::last_of_each(likely.into_iter().chain(known).collect());
    }

    /// The settings that belong to the data, for a database cluster that was made on this machine.
    pub fn of_data(self) -> Vec<Setting> {
        self.all.into_iter().filter(|setting| Scope::of(&setting.name) == Some(Scope::Data)).collect()
    }

    /// The settings for a copy of the data that runs without Ironpage.
    pub fn of_export(self) -> Vec<Setting> {
        let without_ours = |setting: Setting| {
            let others = names(&setting.value).into_iter().filter(|library| library.rsplit('/').next() != Some("ironpage"));
            Setting::new(&setting.name, others.collect::<Vec<_>>().join(", "))
        };
        let of_export = |setting: Setting| match Scope::of(&setting.name)? {
            Scope::Data => Some(setting),
            Scope::Libraries => Some(without_ours(setting)).filter(|setting| !setting.value.is_empty()),
            _ => None,
        };
        self.all.into_iter().filter_map(of_export).collect()
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.all.iter().find(|setting| setting.is(name)).map(|setting| setting.value.as_str())
    }

    /// The libraries that the server loads at its start.
    pub fn preloaded(&self) -> Vec<String> {
        self.value("shared_preload_libraries").map(names).unwrap_or_default()
    }
}

/// The main configuration file of the server whose directory is `dir`; `None` if it cannot be found.
fn main_file(dir: &Path, arguments: &[Setting]) -> Option<PathBuf> {
    let is_this = |other: &str| fs::canonicalize(other).is_ok_and(|other| fs::canonicalize(dir).is_ok_and(|dir| dir == other));
    // A copy may come from another machine, where other files have these names. So use them only if they are for this directory.
    if arguments.iter().any(|argument| argument.is("data_directory") && is_this(&argument.value)) {
        let named = arguments.iter().find(|argument| argument.is("config_file")).map(|argument| PathBuf::from(&argument.value));
        if let Some(named) = named.filter(|path| path.is_file()) {
            return Some(named);
        }
    }
    let inside = dir.join("postgresql.conf");
    if inside.is_file() {
        return Some(inside);
    }
    let below = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for cluster in below(DEBIAN.into()).flat_map(below) {
        let path = cluster.join("postgresql.conf");
        let mut all = Vec::new();
        // Errors in the files of other clusters do not matter here.
        let is_read = path.is_file() && read(&path, 0, &mut all, &mut Vec::new()).is_ok();
        if is_read && all.iter().rfind(|setting| setting.is("data_directory")).is_some_and(|setting| is_this(&setting.value)) {
            return Some(path);
        }
    }
    None
}

/// The arguments of the postmaster's last start, from postmaster.opts: the program, and each argument in quotes (CreateOptsFile,
/// postmaster/postmaster.c). `-D` comes as `data_directory`.
fn last_arguments(dir: &Path) -> Vec<Setting> {
    let text = fs::read(dir.join("postmaster.opts")).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let quoted = text.trim_end().split_once(" \"").and_then(|(_, rest)| rest.strip_suffix('"')).unwrap_or_default();
    let mut arguments = quoted.split("\" \"");
    let mut found = Vec::new();
    while let Some(argument) = arguments.next() {
        let given = match argument.get(..2) {
            Some("-c") | Some("-D") if argument.len() == 2 => arguments.next().unwrap_or_default(),
            Some("-c") | Some("-D") | Some("--") => argument.get(2..).unwrap_or_default(),
            _ => continue,
        };
        if argument.starts_with("-D") {
            found.push(Setting::new("data_directory", given));
        } else if let Some((name, value)) = given.split_once('=') {
            // ParseLongOption (utils/misc/guc.c) takes '-' for '_' in a name.
            found.push(Setting::new(name.replace('-', "_"), value));
        }
    }
    found
}

/// Adds the settings of a file, and those of the files that it includes.
fn read(path: &Path, depth: usize, all: &mut Vec<Setting>, unknown: &mut Vec<String>) -> Result<()> {
    if depth > DEPTH_MAX {
        return Err(refuse(
            path,
            "its includes are nested too deeply, perhaps because it includes itself",
            "correct the file; its own server could not start with it either",
        ));
    }
    let bytes = fs::read(path).at("read", path)?;
    // Comments may be in any encoding.
    let lines = settings::parse(&String::from_utf8_lossy(&bytes)).map_err(|error| {
        refuse(
            path,
            error.to_string(),
            "correct the file, or name another one with `--config FILE`; its own server could not start with it either",
        )
    })?;
    let dir = path.parent().unwrap_or(Path::new("/"));
    for line in lines {
        match line {
            Line::Setting(setting) => all.push(setting),
            Line::Include(Include::File(name)) if !dir.join(&name).is_file() => {
                unknown.push(format!("{}, which {} includes, is not there", dir.join(&name).display(), path.display()));
            }
            Line::Include(Include::FileIfExists(name)) if !dir.join(&name).is_file() => {}
            Line::Include(Include::File(name) | Include::FileIfExists(name)) => read(&dir.join(name), depth + 1, all, unknown)?,
            Line::Include(Include::Directory(name)) => {
                for file in files_of(&dir.join(name))? {
                    read(&file, depth + 1, all, unknown)?;
                }
            }
        }
    }
    Ok(())
}

/// The files that `include_dir` includes (GetConfFilesInDir, utils/misc/conffiles.c).
fn files_of(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.at("list", dir)?,
    };
    let is_taken = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        name.ends_with(".conf") && !name.starts_with('.') && path.is_file()
    };
    let mut files: Vec<_> = entries.flatten().map(|entry| entry.path()).filter(is_taken).collect();
    files.sort();
    Ok(files)
}

/// The settings of a source, divided into those that are imported and the others.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Division {
    /// The settings that go with the data.
    pub kept: Vec<Setting>,
    /// Lines that tell the user about the others.
    pub said: Vec<String>,
}

/// Divides the settings of a source into those that its data needs here, and the others. `usual` has the settings that initdb
/// writes into every new postgresql.conf: they say nothing about the source, so the user is not told of them.
pub fn divide(source: &Settings, usual: &[Setting], programs: &Programs) -> Division {
    let mut division = Division::default();
    let (mut machine, mut storage, mut strange, mut absent, mut active) = (vec![], vec![], vec![], vec![], vec![]);
    for setting in &source.all {
        match Scope::of(&setting.name) {
            // The file was in an unknown encoding.
            Some(Scope::Data) if setting.value.contains('\u{FFFD}') => strange.push(setting.name.as_str()),
            Some(Scope::Data) => division.kept.push(setting.clone()),
            Some(Scope::Libraries) => {
                let mut here = Vec::new();
                // The upgrade of a branch preloads ours, which every endpoint has anyway.
                for library in names(&setting.value).into_iter().filter(|library| library != "ironpage") {
                    if ACTIVE_LIBRARIES.contains(&library.as_str()) {
                        active.push(library);
                    } else if file_of(programs, &library).is_none() {
                        absent.push(library);
                    } else {
                        here.push(library);
                    }
                }
                if !here.is_empty() {
                    division.kept.push(Setting::new(&setting.name, here.join(", ")));
                }
            }
            _ if usual.contains(setting) => {}
            Some(Scope::Machine) => machine.push(setting.name.as_str()),
            Some(Scope::Storage) => storage.push(setting.name.as_str()),
            Some(Scope::Reported) => {}
            None => strange.push(setting.name.as_str()),
        }
    }
    let mut say = |names: &[&str], what: &str| {
        if !names.is_empty() {
            division.said.push(format!("{what}: {}", names.join(", ")));
        }
    };
    say(&machine, "settings for its machine, not taken over (`ALTER SYSTEM` on an endpoint sets them)");
    say(&storage, "settings for its storage, not taken over, as Ironpage has its own");
    say(&strange, "settings that cannot be read here, not taken over");
    let borrowed = |names: &[String]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>().join(", ");
    if !active.is_empty() {
        let what = "libraries that would act on other servers too, not preloaded";
        division.said.push(format!("{what}: {}", borrowed(&active)));
    }
    if !absent.is_empty() {
        let what = "libraries that are not installed here, not preloaded (install them, then `ALTER SYSTEM SET shared_preload_libraries` on an endpoint)";
        division.said.push(format!("{what}: {}", borrowed(&absent)));
    }
    division.said.extend(source.unknown.iter().map(|why| format!("some settings of the source are unknown: {why}")));
    division
}

/// Sends the settings as the branch's postgresql.conf, which each start of an endpoint writes.
pub fn send(settings: &[Setting], sender: &mut Sender) -> Result<()> {
    let (preloaded, others): (Vec<&Setting>, Vec<_>) =
        settings.iter().partition(|setting| setting.is("shared_preload_libraries"));
    // Add our extension, for servers that somebody starts by hand: without it, they would take missing pages for empty ones.
    let libraries = std::iter::once("ironpage").chain(preloaded.iter().map(|setting| setting.value.as_str()));
    let libraries = Setting::new("shared_preload_libraries", libraries.collect::<Vec<_>>().join(", "));
    let text = format!("{HEADER}{}", settings::render(others.into_iter().chain([&libraries])));
    let items = FilePath::new(b"postgresql.conf").and_then(|path| Item::of_file(path, 0o600, text.as_bytes()));
    let too_long = || refuse(Path::new("postgresql.conf"), "its settings are too long for a branch", "shorten them");
    items.ok_or_else(too_long)?.try_for_each(|item| sender.item(&item))
}

/// Refuses settings that the installed server would not start with, like a time zone that this machine does not have.
pub fn check(what: &Path, kept: &[Setting], programs: &Programs, owner: &Owner) -> Result<()> {
    let program = programs.postgres("postgres");
    let mut command = Command::new(&program);
    // With -C, Postgres reads its settings, prints one of them, and ends (PostmasterMain, postmaster/postmaster.c).
    command.args(["-D", "/", "-c", "config_file=/dev/null", "-C", "server_version"]);
    for setting in kept {
        command.arg("-c").arg(format!("{}={}", setting.name, setting.value));
    }
    command.current_dir("/").stdin(Stdio::null()).env("LC_ALL", "C.UTF-8");
    let output = owner.run_as(&mut command).output().map_err(|source| EndpointError::Program { program, source })?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    let said = said.lines().find_map(|line| Some(line.split_once("FATAL:")?.1.trim())).unwrap_or("it does not say why");
    let why = format!("the Postgres of this machine would not start with its settings: {said}");
    Err(refuse(
        what,
        why,
        "install what it names (locales: `dpkg-reconfigure locales`, time zones: package tzdata-legacy), or change the setting in a copy of its postgresql.conf and name that with `--config FILE`",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_endpoint::installed;

    #[test]
    fn every_setting_of_the_installed_server_has_a_scope() {
        let programs = Programs { postgres_bindir: installed::any().unwrap().bindir, ..nowhere() };
        let output = Command::new(programs.postgres("postgres")).arg("--describe-config").output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let unknown: Vec<_> =
            text.lines().filter_map(|line| line.split('\t').next()).filter(|name| Scope::of(name).is_none()).collect();
        assert!(text.lines().count() > 300 && unknown.is_empty(), "{unknown:?}");
    }

    fn nowhere() -> Programs {
        let none = PathBuf::new();
        Programs {
            ironpage: none.clone(),
            safekeeper: none.clone(),
            pageserver: none.clone(),
            redo_library: none.clone(),
            extension: none.clone(),
            postgres_bindir: none,
            major: ironpage_layout::Major::OLDEST,
        }
    }

    #[test]
    fn a_servers_settings_come_from_all_its_files_and_its_command_line() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().to_path_buf();
        fs::create_dir_all(dir.join("data/conf.d")).unwrap();
        let write = |name: &str, text: &str| fs::write(dir.join(name), text).unwrap();
        let data = dir.join("data");
        let of = |config: Option<&Path>| {
            let settings = Settings::of_directory(&data, config).unwrap();
            let all: Vec<_> = settings.all.iter().map(|setting| format!("{}={}", setting.name, setting.value)).collect();
            (all.join(" "), settings.unknown.len())
        };
        assert_eq!(of(None), (String::new(), 0));
        let mut lacking = Settings::of_directory(&data, None).unwrap();
        lacking.guess(vec![Setting::new("datestyle", "iso, dmy")], "es_ES.UTF-8");
        assert!(lacking.lacks_file && lacking.all == [Setting::new("datestyle", "iso, dmy")]);
        assert!(lacking.unknown.concat().contains("--config FILE"));
        write(
            "data/postgresql.conf",
            "datestyle = 'iso, dmy'\nwork_mem = 1MB\ninclude_dir 'conf.d'\ninclude 'gone.conf'\nwork_mem=2MB\n",
        );
        write("data/conf.d/b.conf", "port = 2\n");
        write("data/conf.d/a.conf", "port = 1\nDateStyle = 'ISO, YMD'\n");
        write("data/conf.d/.hidden.conf", "port = 3\n");
        write("data/postgresql.auto.conf", "search_path = 'shop'\n");
        assert_eq!(of(None), ("DateStyle=ISO, YMD port=2 work_mem=2MB search_path=shop".into(), 1));
        // Debian starts a server like this. A copy of the directory may come from another machine, which had such a file of its
        // own.
        write("etc.conf", "datestyle = 'iso, mdy'\n");
        let config = dir.join("etc.conf");
        let opts = |data: &Path| {
            let (data, config) = (data.display(), config.display());
            write(
                "data/postmaster.opts",
                &format!("/bin/postgres \"-D\" \"{data}\" \"-c\" \"config_file={config}\" \"--work-mem=3MB\" \"-i\"\n"),
            );
        };
        opts(&data);
        assert!(of(None).0.starts_with("datestyle=iso, mdy search_path=shop"), "{:?}", of(None));
        assert!(of(None).0.ends_with("work_mem=3MB"));
        opts(Path::new("/elsewhere"));
        assert!(of(None).0.starts_with("DateStyle=ISO, YMD port=2"));
        assert!(of(Some(&config)).0.starts_with("datestyle=iso, mdy"));
        write("data/postgresql.conf", "include 'postgresql.conf'\n");
        Settings::of_directory(&data, None).unwrap_err();
    }

    #[test]
    fn machine_and_storage_settings_are_skipped_and_reported() {
        let setting = |(name, value): (&str, &str)| Setting::new(name, value);
        let all = [
            ("DateStyle", "ISO, DMY"),
            ("shared_buffers", "64GB"),
            ("dynamic_shared_memory_type", "posix"),
            ("archive_mode", "on"),
            ("pg_trgm.similarity_threshold", "0.5"),
            ("shared_preload_libraries", "pg_cron, no_such_library"),
            ("made_up", "1"),
        ];
        let source = Settings { all: all.map(setting).to_vec(), unknown: vec!["it hides them".into()], lacks_file: false };
        let usual = [setting(("dynamic_shared_memory_type", "posix"))];
        let division = divide(&source, &usual, &nowhere());
        assert_eq!(division.kept, [("DateStyle", "ISO, DMY"), ("pg_trgm.similarity_threshold", "0.5")].map(setting));
        let said = division.said.join("\n");
        for wanted in [
            "): shared_buffers\n",
            "its own: archive_mode\n",
            "here, not taken over: made_up\n",
            "pg_cron",
            "no_such_library",
            "it hides them",
        ] {
            assert!(said.contains(wanted), "no {wanted:?} in: {said}");
        }
    }
}
