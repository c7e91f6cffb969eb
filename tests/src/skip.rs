//! Lets a test say that it cannot run here. libtest would only report "ok", so tests/dev/runner.py looks for this line in its output.

use crate::postgres;

pub fn skip(reason: &str) {
    println!("skipped: {reason}");
}

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Whether the test has to return because it does not run as root.
pub fn skip_without_root() -> bool {
    if !is_root() {
        skip("needs root");
    }
    !is_root()
}

/// Whether the test has to return because this run's Postgres cannot sort text with ICU.
pub fn skip_without_icu() -> bool {
    let lacks_icu = !postgres::is_built_with("icu");
    if lacks_icu {
        skip("needs a Postgres with ICU");
    }
    lacks_icu
}

/// Whether the test has to return because this run's Postgres is too old. The runner then repeats it on the other versions.
pub fn skip_before_postgres(major: u32) -> bool {
    let is_older = postgres::major() < major;
    if is_older {
        skip(&format!("needs Postgres {major}"));
    }
    is_older
}
