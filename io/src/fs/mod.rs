//! Files, read and written with direct I/O through the ring, and their names.
//!
//! Data goes through the ring. Operations on names and metadata (open, rename, remove, sizes, listings) are plain system calls
//! that block the core for a moment, because they are rare. Flushes of files and directories may take long, so they go through
//! the ring too. All functions are `async`, so that any of them can move to the ring without changes above.

mod class;
mod data_dir;
mod directories;
mod durability;
mod file;
mod io;
mod mapping;
mod names;
mod poison;
mod shared_flush;

pub use class::SharedClass;
pub use data_dir::DataDir;
pub(crate) use directories::Directories;
pub use durability::{Choice, Durability, Source, choose_durability};
pub use file::{File, Options};
pub use mapping::Mapping;
pub use names::{
    Entry, Space, Stat, create_dir_all, create_durable_dir, entry, exists, hard_link, put_in_place, read, read_dir, remove_dir,
    remove_dir_all, remove_file, rename, space, stat, sync_dir, sync_dir_anew, write_atomic, write_atomic_as, write_beside,
    write_sector,
};

#[cfg(test)]
mod tests;
