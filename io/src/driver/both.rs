//! Runs the same test body on the real driver and on the simulator.

use std::future::Future;

use super::simulator::{Disk, Faults, Simulator};
use crate::executor::{Config, run, run_on};

/// A place to run a test in. Later runs in the same place find the disk as earlier ones left it.
pub(crate) enum Place {
    Ring,
    Simulated { seed: u64, disk: Disk, faults: Faults },
}

/// The real ring, then simulated ones whose transfers are short or interrupted at times. The simulated disks have a directory for
/// temporary files. Miri has no rings, so there it is a single simulated one.
pub(crate) fn places() -> Vec<Place> {
    let simulated = (0..if cfg!(miri) { 1 } else { 5 }).map(|seed| {
        let disk = Disk::with_dir(&std::env::temp_dir());
        Place::Simulated { seed, disk, faults: Faults { short_transfers: 50, interrupted: 50, ..Faults::default() } }
    });
    (!cfg!(miri)).then_some(Place::Ring).into_iter().chain(simulated).collect()
}

/// An unused name in the directory for temporary files, which the real disk and the simulated ones have.
pub(crate) fn temp_path() -> tempfile::TempPath {
    tempfile::Builder::new().make(|_| Ok(())).unwrap().into_temp_path()
}

impl Place {
    /// Sets the faults from now on. The real ring has none to set.
    pub(crate) fn set_faults(&mut self, wanted: Faults) {
        if let Self::Simulated { faults, .. } = self {
            *faults = wanted;
        }
    }

    pub(crate) fn run<F: Future>(&self, main: impl FnOnce() -> F) -> F::Output {
        self.run_with(Config::default(), main)
    }

    /// `config` is only for the real ring.
    pub(crate) fn run_with<F: Future>(&self, config: Config, main: impl FnOnce() -> F) -> F::Output {
        let output = match self {
            Self::Ring => run(config, main),
            Self::Simulated { seed, disk, faults } => run_on(Box::new(Simulator::new(*seed, disk.clone(), *faults)), main),
        };
        output.unwrap()
    }
}

/// Runs `main` in all [`places`].
pub(crate) fn on_both<F: Future>(main: impl Fn() -> F) {
    for place in places() {
        place.run(&main);
    }
}
