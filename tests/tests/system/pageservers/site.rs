//! An installed cluster whose daemons are started from configuration files, as on other machines. Its etcd demands client certificates.

use super::MINUTE;
use crate::collection::Load;
use ironpage_tests::etcd::Etcd;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, postgres, wait_until};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub struct Site {
    pub safekeepers: Vec<Load>,
    pub etcd: Etcd,
    pub cluster: Cluster,
    pub store: Server,
    /// The lines that give a pageserver the map, and those of them that name its certificate.
    pub with_map: String,
    pub identity: String,
}

impl Site {
    /// Starts three safekeepers, and writes their list to the file `roster`.
    pub fn new(name: &str) -> Site {
        let (store, cluster) = (Server::start(), Cluster::prepare(name));
        let (etcd, certificate) = Etcd::secure(&cluster);
        let identity = format!("etcd_cert = {:?}\netcd_key = {:?}", certificate.file, certificate.key);
        let down = format!("https://127.0.0.1:{}", cluster.port_base + 17);
        let with_map = format!("etcd = [{down:?}, {:?}]\netcd_ca = {:?}\n{identity}\n", etcd.url(), certificate.file);
        let mut site = Site { safekeepers: Vec::new(), etcd, cluster, store, with_map, identity };
        let lines: String = (1..=3).map(|id| format!("safekeeper {id} {}\n", site.address(id))).collect();
        fs::write(site.at("roster"), format!("serial 1\ncopies 3\n{lines}")).unwrap();
        site.safekeepers = (1..=3).map(|id| site.safekeeper(id, id)).collect();
        site
    }

    pub fn address(&self, offset: u16) -> String {
        format!("127.0.0.1:{}", self.cluster.port_base + offset)
    }

    pub fn at(&self, name: &str) -> PathBuf {
        self.etcd.dir.join(name)
    }

    pub fn safekeeper(&self, id: u16, offset: u16) -> Load {
        let (file, listen) = (self.at(&format!("safekeeper-{id}.toml")), self.address(offset));
        let peers: Vec<_> =
            (1..=3).filter(|other| *other != id).map(|other| format!("{other}={}", self.address(other))).collect();
        fs::write(&file, format!("id = {id}\nlisten = {listen:?}\npeers = {peers:?}\ndir = 'safekeeper-{id}'\ncores = 1\n"))
            .unwrap();
        start("safekeeper", &file)
    }

    /// Writes a pageserver's file.
    pub fn configure(&self, name: &str, id: u16, offset: u16, more: &str) -> PathBuf {
        let text = format!(
            "id = {id}\nlisten = {:?}\nhttp_listen = {:?}\ndir = '{name}'\nroster = 'roster'\ncores = 1\nbucket = {:?}\n\
             bucket_owner = '1-{}'\ns3_endpoint = {:?}\ns3_credentials = {:?}\npostgres_bindir = {:?}\n{more}",
            self.address(offset),
            self.address(offset + 1),
            self.store.url(),
            "7".repeat(32),
            self.store.endpoint(),
            self.store.credentials(),
            postgres::bindir()
        );
        let file = self.at(&format!("{name}.toml"));
        fs::write(&file, text).unwrap();
        file
    }

    /// Starts the pageserver host with the file `first.toml`.
    pub fn up(&self, more: &str) {
        let (first, ports) = (self.configure("first", 1, 4, more), self.cluster.port_base.to_string());
        let words = ["up", "--no-restart", "--config", first.to_str().unwrap(), "--port-base", &ports];
        wait_until("the cluster starts", MINUTE, || self.cluster.ironpage(&words).status.success());
    }

    pub fn wait_for_log(&self, name: &str, text: &str) {
        let log = self.at(&format!("{name}.log"));
        wait_until(&format!("{name}.log says '{text}'"), MINUTE, || fs::read_to_string(&log).unwrap().contains(text));
    }
}

pub fn daemon(kind: &str, file: &Path) -> Command {
    let mut command = Command::new(Cluster::program(kind));
    command.arg("--config").arg(file).stdin(Stdio::null());
    command
}

/// The log lies beside the file.
pub fn start(kind: &str, file: &Path) -> Load {
    Load(daemon(kind, file).stderr(fs::File::create(file.with_extension("log")).unwrap()).spawn().unwrap())
}

/// The last words of a pageserver that does not start.
pub fn refusal(file: &Path) -> String {
    String::from_utf8(daemon("pageserver", file).output().unwrap().stderr).unwrap()
}

pub fn edited(file: PathBuf, old: &str, new: &str) -> PathBuf {
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains(old), "{text}");
    fs::write(&file, text.replace(old, new)).unwrap();
    file
}
