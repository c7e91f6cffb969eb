//! Looks for secrets in the arguments of running processes, which everyone on the machine can read.

use std::process::Child;

/// Arguments of all processes, by pid.
pub fn command_lines() -> Vec<(i32, String)> {
    let pids = std::fs::read_dir("/proc").expect("/proc").flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let line = |pid: i32| std::fs::read(format!("/proc/{pid}/cmdline")).ok();
    pids.filter_map(|pid| Some((pid, String::from_utf8_lossy(&line(pid)?).replace('\0', " ")))).collect()
}

/// Watches all processes until `command` has ended. Panics if `secret` is among the arguments of any process, except those of
/// `command` itself before it has started `program`. The arguments of `program` must be seen, and must contain `part`.
pub fn assert_no_argument_tells(secret: &str, command: &mut Child, program: &str, part: &str) {
    let own = command.id() as i32;
    let mut seen = false;
    loop {
        let ended = command.try_wait().expect("waiting for a child").is_some();
        let lines = command_lines();
        let started = lines.iter().any(|(pid, line)| *pid != own && line.contains(program) && line.contains(part));
        for (pid, line) in &lines {
            assert!(*pid == own && !started || !line.contains(secret), "process {pid} tells it: {line}");
        }
        seen |= started;
        if ended {
            break;
        }
    }
    assert!(seen, "{program} was not seen with {part}");
}
