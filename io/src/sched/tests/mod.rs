//! Tests of the scheduler's promises, on their own clock and with seeds.

#[cfg(not(miri))]
mod daemon;
mod device;
#[cfg(not(miri))]
mod many_cores;
mod on_a_core;
mod promise;
mod properties;
