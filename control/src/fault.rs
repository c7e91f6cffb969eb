//! Fault points: places where a test ends the process like a crash. There is one before and one after every change, in the
//! tables or elsewhere. With `IRONPAGE_FAULT=N`, a build with debug assertions aborts at the Nth. Release builds have none.

pub async fn around<T>(what: &str, change: impl Future<Output = T>) -> T {
    point("before", what);
    let result = change.await;
    point("after", what);
    result
}

#[cfg(debug_assertions)]
fn point(side: &str, what: &str) {
    use ironpage_telemetry::log::{self, Level};
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    static WANTED: LazyLock<Option<u64>> = LazyLock::new(|| std::env::var("IRONPAGE_FAULT").ok()?.parse().ok());
    static PASSED: AtomicU64 = AtomicU64::new(0);
    let number = PASSED.fetch_add(1, Ordering::Relaxed) + 1;
    if *WANTED == Some(number) {
        log::write(Level::Error, &format!("fault point {number}, {side} {what}: the process ends here"));
        std::process::abort();
    }
}

#[cfg(not(debug_assertions))]
fn point(_side: &str, _what: &str) {}
