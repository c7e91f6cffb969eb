//! A core whose owner runs its turns, so that one thread can have several cores, as in the simulator.

use std::future::Future;
use std::pin::Pin;

use super::core::{Core, Entered, Root};
use crate::driver::Driver;
use crate::error::Error;
use crate::sched::DeviceModel;
use crate::time::Instant;

/// A core and its main future. Dropping it ends the core as at the end of [`run_on`](super::run_on).
pub(crate) struct Stepped<T> {
    /// Both are set until the drop.
    main: Option<Pin<Box<dyn Future<Output = T>>>>,
    entered: Option<Entered>,
    root: Root,
}

impl<T> Stepped<T> {
    pub(crate) fn start<F>(driver: Box<dyn Driver>, main: impl FnOnce() -> F) -> Result<Self, Error>
    where
        F: Future<Output = T> + 'static,
    {
        // Core::enter makes this the thread's current core. The guard undoes that until the first turn.
        let _suspended = Core::suspend();
        let entered = Core::enter(driver, DeviceModel::default(), None)?;
        let root = entered.start();
        let main = main();
        Ok(Self { main: Some(Box::pin(main)), entered: Some(entered), root })
    }

    /// Runs one turn. Returns the output of the main future once it is done; no turn may follow.
    pub(crate) fn turn(&mut self) -> Result<Option<T>, Error> {
        let (Some(entered), Some(main)) = (&self.entered, &mut self.main) else { return Ok(None) };
        let _resumed = Core::resume(entered.core());
        entered.step(&self.root, main.as_mut())
    }

    /// Whether a task could run right now.
    pub(crate) fn is_ready(&self) -> bool {
        self.entered.as_ref().is_some_and(|entered| entered.core().is_ready())
    }

    /// The time of the next timer.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.entered.as_ref().and_then(|entered| entered.core().next_deadline())
    }
}

impl<T> Drop for Stepped<T> {
    fn drop(&mut self) {
        let Some(entered) = self.entered.take() else { return };
        let _resumed = Core::resume(entered.core());
        drop(self.main.take());
        drop(entered);
    }
}
