//! Classes of file operations. They decide which operation has to wait for which.

use std::fmt;

/// The purpose of a file operation, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Class {
    /// Commits wait for these: WAL, control files, journals. Other small files come with them. They are never queued behind another class.
    Wal,
    /// Readers wait for these: pages, and WAL that is read back for a follower.
    #[default]
    PageRead,
    /// Writes memory to layer files, and prepares space for WAL.
    Flush,
    Compaction,
    /// Reads data that nobody asked for, to find damage.
    Scrub,
}

impl Class {
    pub const COUNT: usize = 5;
    pub const ALL: [Class; Class::COUNT] = [Class::Wal, Class::PageRead, Class::Flush, Class::Compaction, Class::Scrub];

    /// The name of the class in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Class::Wal => "wal",
            Class::PageRead => "page_read",
            Class::Flush => "flush",
            Class::Compaction => "compaction",
            Class::Scrub => "scrub",
        }
    }

    /// Whether this is a background class. Nobody waits for its single operations, so they are paced and make way for the others.
    pub const fn is_background(self) -> bool {
        matches!(self, Class::Flush | Class::Compaction | Class::Scrub)
    }

    pub(crate) const fn index(self) -> usize {
        self as usize
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The kind of load that an operation puts on the device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Read,
    Write,
    /// Flushes what was written. Moves no bytes.
    Sync,
}
