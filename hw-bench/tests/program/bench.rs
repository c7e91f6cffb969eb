//! Tests the program as a user runs it: its output, the files that it leaves behind, and its exit code.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

fn bench(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ironpage-bench"));
    command.args(arguments).stdin(Stdio::null());
    command
}

fn output(command: &mut Command) -> Output {
    command.output().unwrap()
}

/// A path for this test alone, where nothing exists.
fn fresh(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("bench-{name}-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&path);
    path
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn the_machine_is_measured_in_a_few_seconds() {
    let dir = fresh("machine");
    let page = dir.with_extension("html");
    let run = output(&mut bench(&[
        "hw",
        "--only",
        "cpu,memory,kernel,network",
        "--time",
        "2s",
        "--size",
        "64M",
        "--json",
        "--dir",
        text(&dir),
        "--html",
        text(&page),
    ]));
    let errors = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "{errors}");
    assert!(errors.contains("about 2 s; data below"), "{errors}");
    let report: Value = serde_json::from_slice(&run.stdout).unwrap();
    let sections: Vec<&str> = report["sections"].as_array().unwrap().iter().filter_map(|one| one["title"].as_str()).collect();
    assert_eq!(sections, ["Kernel", "CPU", "CPU, stops", "Memory", "Network, loopback"]);
    for (section, row) in [(1, 0), (3, 0), (4, 0)] {
        let samples = report["sections"][section]["rows"][row]["cells"][0].as_array().unwrap();
        assert!(samples.len() >= 3 && samples.iter().all(|sample| sample.as_f64().unwrap() > 0.0), "{samples:?}");
    }
    for field in ["date", "cpu", "kernel", "load_before", "commit"] {
        assert!(report["machine"][field].is_string(), "{field}");
    }
    assert!(std::fs::read_to_string(&page).unwrap().contains("<svg"));
    assert!(!dir.exists(), "the directory is still there");
    std::fs::remove_file(page).unwrap();
}

#[test]
fn a_report_names_the_commit_wherever_it_was_started() {
    let git = Command::new("git").args(["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "--short", "HEAD"]).output();
    let here = git.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_string()).unwrap_or_default();
    let dir = fresh("commit");
    let run = output(bench(&["hw", "--only", "kernel", "--json", "--dir", text(&dir)]).current_dir("/"));
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let report: Value = serde_json::from_slice(&run.stdout).unwrap();
    let commit = report["machine"]["commit"].as_str().unwrap();
    // Source code without a repository has no commit.
    assert!(commit.starts_with(if here.is_empty() { "unknown" } else { &here }), "{commit}, not {here}");
}

#[test]
fn several_disks_are_measured_in_one_run() {
    let dirs = [fresh("disk-one"), fresh("disk-two")];
    let names = dirs.each_ref().map(|dir| text(dir).to_string());
    let run = output(&mut bench(&["hw", "--only", "kernel", "--json", "--dir", &names.join(",")]));
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let report: Value = serde_json::from_slice(&run.stdout).unwrap();
    let rows = report["sections"][0]["rows"].as_array().unwrap();
    for name in &names {
        let system = format!("file system of {name}");
        assert!(rows.iter().any(|row| row["name"] == system.as_str()), "{rows:?}");
    }
    assert!(dirs.iter().all(|dir| !dir.exists()));
    // A model describes a single disk.
    let run = output(&mut bench(&["hw", "--dir", &names.join(","), "--model", "/nonexistent"]));
    assert!(String::from_utf8_lossy(&run.stderr).contains("name one --dir"));
}

#[test]
fn an_interrupted_run_leaves_nothing() {
    for signal in [Signal::INT, Signal::TERM] {
        let dir = fresh(&format!("interrupted-{}", signal.as_raw()));
        let page = dir.with_extension("html");
        let mut command =
            bench(&["hw", "--only", "disk", "--time", "1h", "--size", "64M", "--dir", text(&dir), "--html", text(&page)]);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // This file exists once the measurement has begun.
        let begun = Instant::now();
        while !dir.join("write.dat").exists() {
            assert!(begun.elapsed() < Duration::from_secs(60), "no file was made");
            std::thread::sleep(Duration::from_millis(10));
        }
        kill_process(Pid::from_child(&child), signal).unwrap();
        let run = child.wait_with_output().unwrap();
        let errors = String::from_utf8_lossy(&run.stderr);
        assert_eq!(run.status.code(), Some(1), "{errors}");
        assert!(errors.contains("interrupted"), "{errors}");
        assert!(!dir.exists() && !page.exists() && run.stdout.is_empty());
        assert!(!PathBuf::from(format!("{}.part", page.display())).exists());
    }
}

#[test]
fn two_hosts_measure_their_network() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let mut server = bench(&["hw", "--serve", &address]).stderr(Stdio::piped()).spawn().unwrap();
    let begun = Instant::now();
    while std::net::TcpStream::connect(&address).is_err() {
        assert!(begun.elapsed() < Duration::from_secs(30), "it does not listen");
        std::thread::sleep(Duration::from_millis(10));
    }
    let dir = fresh("connect");
    let run = output(&mut bench(&[
        "hw",
        "--only",
        "kernel",
        "--connect",
        &address,
        "--time",
        "2s",
        "--size",
        "64M",
        "--json",
        "--dir",
        text(&dir),
    ]));
    kill_process(Pid::from_child(&server), Signal::TERM).unwrap();
    assert!(server.wait().unwrap().success());
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let report: Value = serde_json::from_slice(&run.stdout).unwrap();
    assert_eq!(report["sections"][1]["title"], "Network, to another host");
    assert!(report["sections"][1]["rows"][0]["cells"][0][0].as_f64().unwrap() > 0.0);
}

#[test]
fn the_scheduler_is_measured_by_a_model_of_the_disk() {
    let dir = fresh("scheduler");
    let model = dir.with_extension("model");
    std::fs::write(&model, ironpage_io::sched::DeviceModel::default().to_string()).unwrap();
    let arguments =
        ["scheduler", "--time", "3s", "--size", "64M", "--rounds", "1", "--depths", "4", "--json", "--dir", text(&dir)];
    // Reads, all background classes and WAL must show some progress. Each slice takes only a tenth of a second, so it is enough
    // if one of three runs does.
    let all_moved = |report: &Value| {
        let first = |section: usize, row: usize, cell: usize| report["sections"][section]["rows"][row]["cells"][cell][0].as_f64();
        let places = [(0, 0, 0), (0, 1, 0), (2, 0, 0), (2, 0, 1), (2, 0, 2), (3, 2, 0)];
        places.into_iter().all(|(section, row, cell)| first(section, row, cell).unwrap() > 0.0)
    };
    let mut report = Value::Null;
    let moved = (0..3).any(|_| {
        let run = output(bench(&arguments).args(["--device-model", text(&model)]));
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
        report = serde_json::from_slice(&run.stdout).unwrap();
        assert!(!dir.exists(), "the directory is still there");
        all_moved(&report)
    });
    assert!(moved, "{report}");
    let sections: Vec<&str> = report["sections"].as_array().unwrap().iter().filter_map(|one| one["title"].as_str()).collect();
    assert_eq!(sections, ["Page reads beside background", "What is possible", "No class starves", "WAL first", "Targets"]);
    // An invalid model must be reported before anything is created.
    std::fs::write(&model, "version = 1").unwrap();
    let run = output(bench(&arguments).args(["--device-model", text(&model)]));
    assert!(!run.status.success() && String::from_utf8_lossy(&run.stderr).contains("is missing") && !dir.exists());
    std::fs::remove_file(&model).unwrap();
}

#[test]
fn compare_reports_a_regression_in_its_exit_code() {
    let dir = fresh("compare");
    std::fs::create_dir_all(&dir).unwrap();
    let report = |name: &str, rate: f64| {
        let path = dir.join(name);
        let samples = [rate, rate * 1.01, rate * 0.99];
        let json = serde_json::json!({
            "format": 1, "subcommand": "hw", "settings": {}, "took_seconds": 1.0, "load_after": "0", "notes": [],
            "machine": {"date": "", "host": "", "cpu": "", "cpus": 2, "memory_gib": 1, "kernel": "", "load_before": "0", "commit": "", "build": ""},
            "sections": [{"title": "reads", "note": "", "plots": [],
                "columns": [{"name": "reads/s", "better": "higher"}],
                "rows": [{"name": "depth 1", "cells": [samples]}]}]
        });
        std::fs::write(&path, json.to_string()).unwrap();
        path
    };
    let (fast, slow) = (report("fast.json", 1000.0), report("slow.json", 800.0));
    let code = |arguments: &[&str]| {
        let run = output(&mut bench(arguments));
        (run.status.code(), String::from_utf8_lossy(&run.stdout).into_owned())
    };
    let (status, said) = code(&["compare", text(&fast), text(&slow)]);
    assert!(status == Some(0) && said.contains("worse") && said.contains("-20.0 %"), "{said}");
    assert_eq!(code(&["compare", text(&fast), text(&slow), "--fail-above", "10"]).0, Some(1));
    assert_eq!(code(&["compare", text(&fast), text(&slow), "--fail-above", "25"]).0, Some(0));
    assert_eq!(code(&["compare", text(&slow), text(&fast), "--fail-above", "1"]).0, Some(0));
    assert_eq!(code(&["compare", text(&fast), "/nonexistent"]).0, Some(2));
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn plot_prints_the_named_plot_or_lists_the_titles() {
    let path = fresh("plot");
    let axis = serde_json::json!({"label": "n", "scale": "linear"});
    let json = serde_json::json!({
        "format": 1, "subcommand": "hw", "settings": {}, "took_seconds": 1.0, "load_after": "0", "notes": [],
        "machine": {"date": "", "host": "", "cpu": "", "cpus": 2, "memory_gib": 1, "kernel": "", "load_before": "0", "commit": "", "build": ""},
        "sections": [{"title": "reads", "note": "", "columns": [], "rows": [],
            "plots": [{"title": "Reads", "x": axis, "y": axis, "lines": [{"name": "ours", "points": [[1, 2], [3, 4]]}]}]}]
    });
    std::fs::write(&path, json.to_string()).unwrap();
    let found = output(&mut bench(&["plot", text(&path), "Reads"]));
    assert!(found.status.success() && found.stdout.starts_with(b"<svg "), "{found:?}");
    let missing = output(&mut bench(&["plot", text(&path), "Writes"]));
    assert!(!missing.status.success() && missing.stdout.is_empty(), "{missing:?}");
    assert!(String::from_utf8_lossy(&missing.stderr).contains(r#"choose one of ["Reads"]"#), "{missing:?}");
    std::fs::remove_file(&path).unwrap();
}
