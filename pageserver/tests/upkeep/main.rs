//! Collection and compaction as a whole pageserver does them, mostly on a simulated machine where days pass in seconds.

mod ancestors;
mod failures;
mod imports;
mod meter;
mod restart;
mod window;
mod world;
