//! Measures this machine for the scheduler.

use super::settings::Machine;
use super::{always_on, control, disk, member, probe, software};
use crate::mutex::lock;
use ironpage_agent_wire::machines::{Resources, Role, Software, Survey};
use ironpage_agent_wire::storage::StorageState;
use ironpage_endpoint::{detour, sys};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::time::{Duration, Instant};

const SOFTWARE_EVERY: Duration = Duration::from_secs(30);
const STORAGE_EVERY: Duration = Duration::from_secs(5);
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// The figures that take time, or need an earlier sample.
#[derive(Default)]
pub(crate) struct Gauge {
    software: Mutex<Option<(Instant, Software)>>,
    /// The problem only counts while endpoints would ask the same pageserver.
    storage: Mutex<Option<(Instant, Option<String>, SocketAddr)>>,
    unreached: Mutex<Vec<SocketAddr>>,
    api_problem: Mutex<Option<String>>,
    pub daemons: Mutex<Option<StorageState>>,
    /// All ticks of all CPUs, the idle ones, and the idle thousandths since the sample before.
    ticks: Mutex<(u64, u64, u64)>,
}

impl Gauge {
    /// Call this once a second. It may block for seconds.
    pub fn sample(&self, machine: &Machine) {
        if let Some((all, idle)) = ticks() {
            let mut last = lock(&self.ticks);
            *last = (all, idle, (idle.saturating_sub(last.1) * 1000).checked_div(all.saturating_sub(last.0)).unwrap_or(last.2));
        }
        if lock(&self.software).as_ref().is_some_and(|(at, _)| at.elapsed() >= SOFTWARE_EVERY) {
            let found = software::find();
            *lock(&self.software) = Some((Instant::now(), found));
        }
        let relays =
            machine.member.as_ref().and_then(|member| member.cluster.proxy.as_ref()).map_or(&[][..], |proxy| &proxy.relays);
        let unreached = probe::each(relays, |relay| TcpStream::connect_timeout(relay, CONNECT_TIME).err().map(|_| *relay));
        *lock(&self.unreached) = unreached;
        let failure =
            machine.member.as_ref().and_then(|member| probe::tcp(control::reachable(member.own.api?), CONNECT_TIME).err());
        *lock(&self.api_problem) = failure.map(|why| {
            format!("has an API server that does not answer: {why}. Run `ironpage up` there, or `ironpage restart` if it hangs")
        });
        let computes = machine.member.as_ref().is_some_and(|member| member.own.roles.contains(&Role::Compute));
        if computes
            && lock(&self.storage).as_ref().is_none_or(|(at, problem, _)| problem.is_some() || at.elapsed() >= STORAGE_EVERY)
        {
            let ([pageserver, _], problem) = (pageserver(machine), storage_problem(machine));
            *lock(&self.storage) = Some((Instant::now(), problem, pageserver));
        }
    }

    /// The caller adds the endpoints and the events.
    pub fn survey(&self, machine: &Machine) -> Survey {
        let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let mib = |name| {
            meminfo.lines().find_map(|it| it.strip_prefix(name)?.split_whitespace().next()?.parse().ok()).unwrap_or(0) >> 10
        };
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        let closing = machine.member.as_ref().filter(|member| member.closing_file().exists());
        let problem =
            closing.map(|_| "is stopping. `ironpage up` there starts it again".to_string()).or_else(|| disk::problem(machine));
        Survey {
            settings: machine.member.as_ref().map(|member| member::hash_of(&member.cluster)).unwrap_or_default(),
            software: lock(&self.software).get_or_insert_with(|| (Instant::now(), software::find())).1.clone(),
            total: Resources { millicpus: cpus * 1000, memory_mib: mib("MemTotal:") },
            idle: Resources { millicpus: cpus * lock(&self.ticks).2, memory_mib: mib("MemAvailable:") },
            is_isolated: sys::is_root(),
            problem: problem.or_else(|| lock(&self.storage).as_ref().filter(|it| it.2 == pageserver(machine)[0])?.1.clone()),
            unreached: lock(&self.unreached).clone(),
            storage: lock(&self.daemons).clone(),
            api_problem: lock(&self.api_problem).clone(),
            awake: BTreeMap::new(),
            events: None,
            always_on: always_on::read(machine).as_ref().map(always_on::hash),
            readiness: machine.member.as_ref().map(|member| member.readiness()),
            runs: machine.records().runs().ids().map_or(0, |ids| ids.len()),
        }
    }
}

/// The fourth and fifth of the eight times are idle ones (proc_stat(5)).
fn ticks() -> Option<(u64, u64)> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let times: Vec<u64> = stat.split_whitespace().skip(1).take(8).map(|time| time.parse().ok()).collect::<Option<_>>()?;
    Some((times.iter().sum(), times.get(3..5)?.iter().sum()))
}

fn pageserver(machine: &Machine) -> [SocketAddr; 2] {
    let of_host = [machine.pageserver.address, machine.pageserver_http.address];
    detour::substitute(&machine.access_root()).map_or(of_host, |peers| peers.map(|peer| peer.address))
}

/// Why an endpoint on this machine would not reach its storage.
pub fn storage_problem(machine: &Machine) -> Option<String> {
    if machine.is_new {
        return None;
    }
    let (pageserver, safekeepers) = (pageserver(machine), &machine.roster.safekeepers);
    let all = Vec::from_iter(pageserver.into_iter().chain(safekeepers.iter().map(|it| it.address)));
    let failures = probe::each(&all, |address| Some((*address, TcpStream::connect_timeout(address, CONNECT_TIME).err()?)));
    let (address, error) = failures.first()?;
    let what = match pageserver.contains(address) {
        true => "the pageserver",
        false => (2 * failures.len() > safekeepers.len()).then_some("most safekeepers, such as the one")?,
    };
    Some(format!("cannot connect to {what} at {address}: {error}. Check that it runs, and the firewall"))
}
