//! A daemon's configuration file. The cluster decides some of its settings, and the operator keeps the other lines.

use super::orders::SHARED_FILES;
use super::{Kind, Places};
use ironpage_agent_wire::storage::{DaemonSettings, Value};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use toml_edit::{DocumentMut, Item};

/// A safekeeper writes this file into its directory at its first start.
const SAFEKEEPER_IDENTITY: &str = "identity";
pub const KNOWN_DISK: &str = "known_disk";

pub struct Config<'p> {
    places: &'p Places,
    kind: Kind,
    document: DocumentMut,
    has_changed: bool,
}

impl<'p> Config<'p> {
    /// A missing file has no settings.
    pub fn read(places: &'p Places, kind: Kind) -> Result<Config<'p>> {
        let path = places.file(kind);
        let text = match std::fs::read_to_string(&path).at("read", &path) {
            Err(error) if error.is_not_found() => String::new(),
            read => read?,
        };
        let wrong = |error: toml_edit::TomlError| {
            let line = text.bytes().take(error.span().map_or(0, |span| span.start)).filter(|it| *it == b'\n').count() + 1;
            Error::Refused(format!("line {line} of {} is wrong: {}. Correct it", path.display(), error.message().trim()))
        };
        Ok(Config { places, kind, document: text.parse().map_err(wrong)?, has_changed: false })
    }

    pub fn get(&self, name: &str) -> Option<Value> {
        let item = self.document.get(name)?;
        let list = item.as_array().map(|all| Value::List(all.iter().filter_map(|it| it.as_str()).map(String::from).collect()));
        list.or(item.as_integer().map(Value::Number)).or(item.as_bool().map(Value::Flag)).or(self.text(name).map(Value::Text))
    }

    pub fn text(&self, name: &str) -> Option<String> {
        self.document.get(name)?.as_str().map(String::from)
    }

    /// A relative path begins at the file's directory.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).map(|path| self.places.config.join(path))
    }

    pub fn id(&self) -> Option<u64> {
        self.document.get("id")?.as_integer().map_or_else(|| self.text("id")?.parse().ok(), |id| id.try_into().ok())
    }

    pub fn has_known_disk(&self) -> bool {
        self.get(KNOWN_DISK) == Some(Value::Flag(true))
    }

    /// The directory of a safekeeper that has lost its data, or has found it to be an outdated copy.
    pub fn lost_dir(&self) -> Option<PathBuf> {
        let has = |dir: &Path, name| dir.join(name).try_exists().ok();
        self.path("dir").filter(|dir| {
            self.has_known_disk() && (has(dir, SAFEKEEPER_IDENTITY) == Some(false) || has(dir, "refused") == Some(true))
        })
    }

    pub fn set(&mut self, name: &str, value: Option<Value>) {
        if self.get(name) == value {
            return;
        }
        let new = match value {
            Some(Value::File(file)) => return self.set_path(name, &self.places.credentials().join(file)),
            Some(Value::Text(text)) => toml_edit::value(text),
            Some(Value::List(all)) => toml_edit::value(toml_edit::Array::from_iter(all)),
            Some(Value::Number(number)) => toml_edit::value(number),
            Some(Value::Flag(flag)) => toml_edit::value(flag),
            None => Item::None,
        };
        (self.document[name], self.has_changed) = (new, true);
    }

    pub fn set_path(&mut self, name: &str, path: &Path) {
        self.set(name, Some(Value::Text(path.display().to_string())));
    }

    /// Corrects the paths in a file from the backup of a machine that had it in another directory.
    pub fn relocate(&mut self) {
        let Some(earlier) = self.path("credentials").map(|it| it.with_file_name("")).filter(|it| *it != self.places.config)
        else {
            return;
        };
        for name in ["dir", "roster", "credentials"].into_iter().chain(SHARED_FILES.map(|(setting, _)| setting)) {
            let moved = self.path(name).and_then(|path| Some(self.places.config.join(path.strip_prefix(&earlier).ok()?)));
            moved.iter().for_each(|path| self.set_path(name, path));
        }
    }

    pub fn take(&mut self, settings: &DaemonSettings) {
        if self.id() != Some(settings.id) {
            self.set_path("dir", &self.dir_for(settings));
            self.set("id", Some(Value::Number(settings.id.cast_signed())));
            for (name, port) in [("listen", settings.listen.port()), ("http_listen", settings.listen.port().saturating_add(1))] {
                self.set(name, Some(Value::Text(SocketAddr::new(settings.listen.ip(), port).to_string())));
            }
            self.set(KNOWN_DISK, None);
            // The daemons share the machine with each other, and with Postgres.
            let cpus = std::thread::available_parallelism().map_or(1, usize::from) as i64;
            let cores = cpus / if self.kind == Kind::Pageserver { 4 } else { 16 };
            self.set("cores", self.get("cores").or(Some(Value::Number(cores.max(1)))));
        }
        self.set_path("credentials", &self.places.credentials());
        settings.values.iter().for_each(|(name, value)| self.set(name, value.clone()));
        if self.kind == Kind::Safekeeper && self.path("dir").is_some_and(|dir| dir.join(SAFEKEEPER_IDENTITY).exists()) {
            self.set(KNOWN_DISK, Some(Value::Flag(true)));
        }
    }

    /// A new daemon gets a new directory on its predecessor's disk, so nothing has to be deleted. A safekeeper that has only lost this
    /// file gets its last directory back; it checks that itself.
    fn dir_for(&self, settings: &DaemonSettings) -> PathBuf {
        let is_named_after_id =
            |dir: &Path| dir.file_stem().and_then(|name| name.to_str()?.parse().ok()).is_some_and(|id| Some(id) == self.id());
        let parent = match self.path("dir") {
            Some(dir) if is_named_after_id(&dir) => dir.with_file_name(""),
            other => other.unwrap_or_else(|| self.places.data(self.kind)),
        };
        let nth = |number| parent.join(if number == 0 { settings.id.to_string() } else { format!("{}.{number}", settings.id) });
        let used = (0..usize::MAX).take_while(|number| nth(*number).exists()).count();
        match settings.values.contains_key(KNOWN_DISK) {
            true if used == 0 && parent.join(SAFEKEEPER_IDENTITY).exists() => parent.clone(),
            true => nth(used.saturating_sub(1)),
            false => nth(used),
        }
    }

    pub fn save(&self) -> Result<()> {
        if !self.has_changed {
            return Ok(());
        }
        let path = self.places.file(self.kind);
        files::replace(&path.canonicalize().unwrap_or(path), self.document.to_string().as_bytes(), 0o644, Lasting::Durable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_backup_from_another_directory_uses_none_of_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let places = Places::new(dir.path(), false);
        fs::create_dir_all(&places.config).unwrap();
        fs::write(places.file(Kind::Pageserver), "credentials = '/old/credentials'\nroster = '/old/roster'\ndir = '/disk'")
            .unwrap();
        let mut config = Config::read(&places, Kind::Pageserver).unwrap();
        config.relocate();
        assert_eq!(["roster", "dir"].map(|name| config.path(name).unwrap()), [places.config.join("roster"), "/disk".into()]);
    }

    #[test]
    fn a_new_safekeeper_keeps_the_operators_lines_and_never_gets_a_used_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (places, kind) = (Places::new(dir.path(), false), Kind::Safekeeper);
        fs::create_dir_all(places.config.join("disk/4")).unwrap();
        fs::write(places.file(kind), "\u{feff}id = 2\r\ndir = 'disk'\r\nknown_disk = true\r\n# ours\r\ncores = 7 # fast")
            .unwrap();
        for (id, place, is_known) in [(2, "disk", true), (4, "disk/4.1", false), (5, "disk/5", false)] {
            let mut config = Config::read(&places, kind).unwrap();
            config.take(&DaemonSettings { id, is_retired: false, listen: ([10, 0, 0, 2], 1).into(), values: [].into() });
            config.save().unwrap();
            let config = Config::read(&places, kind).unwrap();
            assert_eq!(
                (config.id(), config.path("dir"), config.has_known_disk()),
                (Some(id), Some(places.config.join(place)), is_known)
            );
            assert!(fs::read_to_string(places.file(kind)).unwrap().contains("# ours\ncores = 7 # fast\n"));
        }
    }
}
