//! Network namespaces that stand for machines. They have no names, and end with their last process. They need root.

use crate::stock::must;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

const OWN: &str = "/proc/thread-self/ns/net";

pub struct Network(File);

impl Network {
    /// Moves the calling thread into a new namespace, which has only loopback. Its later threads and processes begin there too.
    pub fn enter_new() -> Network {
        // SAFETY: a plain system call without pointers.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "unshare: {}", std::io::Error::last_os_error());
        let network = Network(File::open(OWN).unwrap());
        network.ip("link set lo up");
        network
    }

    /// Runs `work` in this namespace.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let before = Network(File::open(OWN).unwrap());
        self.enter();
        let result = work();
        before.enter();
        result
    }

    /// Joins two namespaces with a link, and gives each end its address.
    pub fn connect(&self, address: &str, other: &Network, other_address: &str) {
        self.ip(&format!("link add wire type veth peer name wire netns /proc/{}/fd/{}", std::process::id(), other.0.as_raw_fd()));
        for (network, address) in [(self, address), (other, other_address)] {
            network.ip(&format!("address add {address}/24 dev wire"));
            network.plug_in();
        }
    }

    /// Makes this namespace a switch, which has an address itself.
    pub fn add_bridge(&self, address: &str) {
        // A bridge would otherwise take the hardware address of a port, and lose it with that port.
        self.ip("link add switch address 02:00:00:00:00:01 up type bridge");
        self.ip(&format!("address add {address}/24 dev switch"));
    }

    pub fn add_port(&self, port: usize, other: &Network, address: &str) {
        self.ip(&format!(
            "link add port{port} up type veth peer name wire netns /proc/{}/fd/{}",
            std::process::id(),
            other.0.as_raw_fd()
        ));
        other.ip(&format!("address add {address}/24 dev wire"));
        other.plug_in();
        self.connect_port(port);
    }

    pub fn connect_port(&self, port: usize) {
        self.ip(&format!("link set port{port} master switch"));
    }

    /// The machine keeps its carrier, so it notices nothing but silence.
    pub fn disconnect_port(&self, port: usize) {
        self.ip(&format!("link set port{port} nomaster"));
    }

    /// The processes that were started in this namespace.
    pub fn processes(&self) -> Vec<i32> {
        let (own, us) = (self.0.metadata().unwrap().ino(), std::process::id() as i32);
        let pids = std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(|pid| *pid != us && std::fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|it| it.ino() == own))
            .collect()
    }

    /// No packet gets through from now on, and no connection is closed.
    pub fn unplug(&self) {
        self.ip("link set wire down");
    }

    pub fn plug_in(&self) {
        self.ip("link set wire up");
    }

    /// Silently drops the outgoing packets that match an expression of nft(8).
    pub fn drop_packets(&self, matching: &str) {
        let rules = format!("table ip test {{ chain out {{ type filter hook output priority 0; {matching} drop; }}; }}");
        self.run(|| must(Command::new("nft").arg(rules)));
    }

    pub fn pass_packets(&self) {
        self.run(|| must(Command::new("nft").arg("delete table ip test")));
    }

    fn ip(&self, words: &str) {
        self.run(|| must(Command::new("ip").args(words.split(' '))));
    }

    fn enter(&self) {
        // SAFETY: a plain system call on an open descriptor.
        assert_eq!(
            unsafe { libc::setns(self.0.as_raw_fd(), libc::CLONE_NEWNET) },
            0,
            "setns: {}",
            std::io::Error::last_os_error()
        );
    }
}
