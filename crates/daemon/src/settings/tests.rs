use super::layers::{Inputs, Loaded, load};
use super::*;

#[derive(clap::Parser)]
struct Example {
    #[arg(long)]
    id: u8,
    #[arg(long, default_value = "")]
    peers: String,
    #[arg(long)]
    known_disk: bool,
    #[arg(long, value_delimiter = ',')]
    ports: Vec<u16>,
    #[arg(long, value_delimiter = ',')]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    common: Common,
}

impl Settings for Example {
    const DAEMON: &str = "example";

    fn common(&self) -> &Common {
        &self.common
    }

    fn check(&self) -> Result<(), String> {
        Ok(())
    }
}

fn loaded(file: impl AsRef<[u8]>, environment: &[(&str, &str)], flags: &[&str]) -> Result<Loaded<Example>, String> {
    let path = tempfile::NamedTempFile::with_suffix(".toml").unwrap().into_temp_path();
    std::fs::write(&path, file).unwrap();
    let arguments = ["example", "--config", path.to_str().unwrap()].iter().chain(flags).map(Into::into).collect();
    let environment = environment.iter().map(|(name, value)| (format!("IRONPAGE_EXAMPLE_{name}"), value.to_string())).collect();
    load(&Inputs { arguments, environment }).map_err(|error| error.to_string())
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let file = "id = 1\npeers = ['a', \"-b\"]\nknown_disk = true\nlog_level = 'warn'\nlog = 'x\"y.log'\n";
    let first = loaded(file, &[("ID", "2"), ("LOG_LEVEL", "debug")], &["--id", "3"]).unwrap();
    let Example { id, peers, known_disk, common, .. } = &first.settings;
    assert_eq!((*id, peers.as_str(), *known_disk, common.log_level), (3, "a,-b", true, Level::Debug));
    assert_eq!(common.log, Some(std::env::temp_dir().join("x\"y.log")));
    let shown = first.toml();
    for line in
        ["id = 3  # flag", "# IRONPAGE_EXAMPLE_LOG_LEVEL", "toml, line 2", "\"text\"  # default", "credentials is not set"]
    {
        assert!(shown.contains(line), "{shown}");
    }
    assert_eq!(loaded(shown, &[], &[]).unwrap().settings.common.log, common.log);
    assert!(!loaded(file, &[("KNOWN_DISK", "false")], &[]).unwrap().settings.known_disk);
}

#[test]
fn reads_files_as_editors_save_them() {
    let text = "\u{feff}# größer\r\nid = 7\r\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    for bytes in [text.into(), text.replace('\n', "").into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(loaded(bytes, &[], &[]).unwrap().settings.id, 7);
    }
}

#[test]
fn a_mistake_is_named_with_its_place_and_its_fix() {
    let cases: [(&[u8], &str); 12] = [
        (b"id = 1\nlog-levle = 'warn'", "line 2: there is no setting 'log-levle'; did you mean 'log_level'?"),
        (b"id = 1\nzzz = 1", "the settings are id, peers,"),
        (b"id = 1\nsecret_access_key = 'hunter2'", "secrets belong in the files"),
        (b"id = 1\npassword = hunter2", "line 2, is not TOML"),
        (b"id = 1\nid = 2", "line 2, is not TOML"),
        (b"id = 300", "line 1: id is not valid: 300 is not in"),
        (b"id = 1\nknown_disk = 'yes'", "write true or false"),
        (b"[safekeeper]\nid = 1", "no [sections]"),
        (b"", "lacks these settings: id"),
        (b"id = 1\nconfig = 'other'", "no setting 'config'"),
        (b"id = 1 # gr\xf6\xdfer", "is not in UTF-8"),
        (b"i\0d\0=\x001\0", "UTF-16 without a byte-order mark"),
    ];
    for (file, wanted) in cases {
        let error = loaded(file, &[], &[]).map(drop).unwrap_err();
        assert!(error.contains(wanted) && !error.contains("hunter2"), "{error}");
    }
    assert!(loaded("id = 1", &[("PEER", "a")], &[]).map(drop).unwrap_err().contains("IRONPAGE_EXAMPLE_PEER: there is no"));
}

#[test]
fn each_item_of_a_list_is_checked_resolved_and_shown() {
    let from_file = loaded("id = 1\nports = [1, 2]\ndirs = ['a', 'b']\n", &[], &[]).unwrap().settings;
    assert_eq!((from_file.ports, from_file.dirs), (vec![1, 2], ["a", "b"].map(|name| std::env::temp_dir().join(name)).into()));
    let shown = loaded("id = 1\n", &[], &["--ports", "3,4"]).unwrap().toml();
    assert_eq!(loaded(shown, &[], &[]).unwrap().settings.ports, [3, 4]);
    assert!(loaded("id = 1\nports = [1, 'x']\n", &[], &[]).is_err_and(|error| error.contains("line 2: ports is not valid")));
}
