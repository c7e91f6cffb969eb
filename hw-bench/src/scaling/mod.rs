//! Scaling curves: the same load on daemons with different numbers of cores, and optionally on another build.
//!
//! - [`usage`]: the CPU time of each core of a daemon.
//! - [`crowd`]: clients on several rings at once.
//! - [`tenant`]: tenants that this program fills itself, without a Postgres.
//! - [`curve`]: the tables, the ratios and the targets.

pub mod crowd;
pub mod curve;
pub mod tenant;
pub mod usage;

use crate::daemons::Setup;
use crate::report::Report;
use crate::{Options, cpu};
use anyhow::ensure;
use std::path::PathBuf;

/// Each side needs ports for up to two daemons.
const SIDES_MAX: usize = 16;

#[derive(clap::Args, Clone)]
pub struct Scaling {
    /// Measure the scaling curve instead: the same load on daemons with these numbers of cores. One core is always measured.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..=256), value_name = "N,...")]
    cores: Vec<u16>,
    /// With --cores: also measure the daemon of this directory, on one core. It may be an older build without --cores.
    #[arg(long, requires = "cores", value_name = "DIR")]
    peer_bin_dir: Option<PathBuf>,
    /// With --cores: repetitions of each row.
    #[arg(long, requires = "cores", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100), value_name = "N")]
    rounds: u16,
}

/// One daemon of a curve, and the place of its load.
#[derive(Clone, Debug)]
pub struct Side {
    pub setup: Setup,
    pub is_peer: bool,
    /// One entry for each ring of the load, with its CPU if it has one to itself.
    pub load: Vec<Option<usize>>,
}

impl Scaling {
    pub fn is_wanted(&self) -> bool {
        !self.cores.is_empty()
    }

    pub fn rounds(&self) -> usize {
        usize::from(self.rounds)
    }

    /// The sides in the order of the tables: by their number of cores, then the peer. Records them in the report.
    pub fn sides(&self, options: &Options, report: &mut Report) -> anyhow::Result<Vec<Side>> {
        let mut counts: Vec<usize> = self.cores.iter().map(|count| usize::from(*count)).chain([1]).collect();
        counts.sort_unstable();
        counts.dedup();
        ensure!(counts.len() < SIDES_MAX, "--cores has {} numbers: name fewer than {SIDES_MAX}", counts.len());
        let cpus = cpu::allowed();
        report.set("cores", format!("{counts:?}"));
        report.set("rounds", self.rounds);
        if let Some(count) = counts.iter().find(|count| **count >= cpus.len()) {
            report.note(format!(
                "from {count} cores on, the daemon and the load share this machine's {} CPUs: compare CPU times there, not rates",
                cpus.len()
            ));
        }
        let mut sides: Vec<Side> = counts.iter().map(|count| Side::place(options.bin_dir.clone(), *count, &cpus)).collect();
        if let Some(dir) = &self.peer_bin_dir {
            ensure!(dir.is_dir(), "--peer-bin-dir {} is no directory: name the one with the other build", dir.display());
            report.set("peer", dir.display());
            sides.push(Side { is_peer: true, ..Side::place(dir.clone(), 1, &cpus) });
        }
        Ok(sides)
    }
}

impl Side {
    /// Gives the daemon the first CPUs and the load the last ones. If there are too few, the kernel places all threads.
    fn place(bin_dir: PathBuf, cores: usize, cpus: &[usize]) -> Side {
        let (cpus, load) = match cpus.split_at_checked(cores) {
            Some((own, rest @ [_, ..])) => (own.to_vec(), rest.iter().rev().take(cores).copied().map(Some).collect()),
            _ => (Vec::new(), vec![None; cpus.len().max(1)]),
        };
        Side { setup: Setup { bin_dir, cores, cpus }, is_peer: false, load }
    }

    pub fn name(&self) -> String {
        match (self.is_peer, self.setup.cores) {
            (true, _) => "peer".into(),
            (false, 1) => "1 core".into(),
            (false, cores) => format!("{cores} cores"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_keeps_off_the_cpus_of_the_daemon_if_it_can() {
        let place = |cores, cpus: &[usize]| {
            let side = Side::place(PathBuf::new(), cores, cpus);
            (side.setup.cpus, side.load)
        };
        assert_eq!(place(1, &[0, 1]), (vec![0], vec![Some(1)]));
        assert_eq!(place(2, &[2, 3, 4, 5, 6, 7]), (vec![2, 3], vec![Some(7), Some(6)]));
        assert_eq!(place(3, &[0, 1, 2, 3]), (vec![0, 1, 2], vec![Some(3)]));
        assert_eq!(place(2, &[0, 1]), (vec![], vec![None, None]));
        assert_eq!(place(4, &[]), (vec![], vec![None]));
    }
}
