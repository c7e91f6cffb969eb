//! The control plane, the SQL proxy and the agent.

mod accounts;
mod api;
mod cli;
mod clients;
mod console;
mod crashes;
mod deleted;
mod isolation;
pub mod machines;
pub mod masking;
mod neon;
mod owner;
mod proxy;
mod replicas;
mod resting;
pub mod secrets;
mod setup;
mod size;
mod sleep;
mod status;
pub mod usage;

use ironpage_tests::platform::text;
use ironpage_tests::{Platform, Project};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn state(platform: &Platform, project: &Project) -> String {
    text(&platform.get(&project.endpoint_path())["state"]).into()
}

/// Runs a command as a superuser can. Returns its output and its errors.
fn shell(platform: &Platform, project: &Project, command: &str) -> String {
    let program = format!("$sh$({command}) 2>&1; true$sh$ (format csv, delimiter e'\\x01', quote e'\\x02')");
    platform.sql(&project.uri, &format!("create temp table said(line text); copy said from program {program}; table said"))
}

pub fn parent_of(pid: i32) -> i32 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.split(' ').nth(1).unwrap().parse().unwrap()
}

fn processes_of(user: u32) -> Vec<i32> {
    let own = std::fs::read_dir("/proc").unwrap().flatten().filter(|entry| entry.metadata().is_ok_and(|it| it.uid() == user));
    own.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(|pid| ironpage_tests::alive(*pid)).collect()
}
