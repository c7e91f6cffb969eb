//! A real etcd with one member, on loopback.

use crate::s3::Certificate;
use crate::{Cluster, wait_until};
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

/// Killed and removed when dropped.
pub struct Etcd {
    pub dir: PathBuf,
    /// For clients. The next port is for peers.
    port: u16,
    /// If set, it is the CA, the server's certificate, and the only client certificate that is accepted.
    certificate: Option<Certificate>,
    process: Option<Child>,
}

impl Etcd {
    /// Takes two of the cluster's ports that only its fortieth endpoint would.
    pub fn beside(cluster: &Cluster) -> Etcd {
        let mut etcd = Etcd::prepare(cluster);
        etcd.start();
        etcd
    }

    /// The same with mutual TLS.
    pub fn secure(cluster: &Cluster) -> (Etcd, Certificate) {
        let mut etcd = Etcd::prepare(cluster);
        let extensions = ["subjectAltName=IP:127.0.0.1", "basicConstraints=CA:FALSE", "extendedKeyUsage=serverAuth,clientAuth"];
        let options: Vec<_> = extensions.into_iter().flat_map(|extension| ["-addext", extension]).collect();
        let Certificate { file, key } = Certificate::new(&etcd.dir, "etcd", &options);
        etcd.certificate = Some(Certificate { file: file.clone(), key: key.clone() });
        etcd.start();
        (etcd, Certificate { file, key })
    }

    fn prepare(cluster: &Cluster) -> Etcd {
        let dir = PathBuf::from(format!("{}-etcd", cluster.dir.display()));
        fs::create_dir_all(&dir).unwrap();
        Etcd { dir, port: cluster.port_base + 50, certificate: None, process: None }
    }

    pub fn url(&self) -> String {
        format!("{}://127.0.0.1:{}", if self.certificate.is_some() { "https" } else { "http" }, self.port)
    }

    pub fn pid(&self) -> i32 {
        self.process.as_ref().expect("etcd runs").id() as i32
    }

    pub fn start(&mut self) {
        let (peer, log) = (format!("http://127.0.0.1:{}", self.port + 1), self.dir.join("log"));
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(self.dir.join("data")).stderr(File::create(&log).unwrap());
        command.args(["--listen-client-urls", &self.url(), "--advertise-client-urls", &self.url(), "--listen-peer-urls", &peer]);
        command.args(["--initial-advertise-peer-urls", &peer, "--initial-cluster", &format!("default={peer}")]);
        if let Some(Certificate { file, key }) = &self.certificate {
            command
                .arg("--client-cert-auth")
                .arg("--trusted-ca-file")
                .arg(file)
                .arg("--cert-file")
                .arg(file)
                .arg("--key-file")
                .arg(key);
        }
        self.process = Some(command.spawn().expect("starting etcd, which Debian's package etcd-server has"));
        wait_until("etcd serves", Duration::from_secs(60), || {
            fs::read_to_string(&log).unwrap().contains("ready to serve") && TcpStream::connect(("127.0.0.1", self.port)).is_ok()
        });
    }

    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
        let _ = fs::remove_dir_all(&self.dir);
    }
}
