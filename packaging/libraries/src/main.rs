//! `ironpage-libraries`: completes an installation by `cargo install`, which installs only programs.
//!
//! It writes the files that `./dev build` leaves beside the programs into its own directory, where the other programs look for them.
#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::process::ExitCode;
use std::{env, fs, io};

/// The path of each file, relative to the programs, and its content.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

const USAGE: &str = "Usage: ironpage-libraries [--remove]

Writes Ironpage's Postgres libraries beside this program. Run it after every `cargo install`.
With --remove, deletes them, which `cargo uninstall` does not do.";

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args_os().skip(1).collect();
    let action = match arguments.as_slice() {
        [] => install,
        [flag] if flag == "--remove" => remove,
        [flag] if flag == "--help" || flag == "-h" => {
            println!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    let program = env::current_exe().map_err(|error| format!("cannot find this program's directory: {error}"));
    match program.and_then(|program| action(program.parent().unwrap_or(Path::new("/")))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ironpage-libraries: {error}");
            ExitCode::FAILURE
        }
    }
}

fn install(dir: &Path) -> Result<(), String> {
    // The Makefile compiles every source that it finds, so none may remain from an older version.
    delete(&dir.join("extension/shim"), |path| fs::remove_dir_all(path))?;
    for (name, content) in FILES {
        let path = dir.join(name);
        replace(&path, content).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    }
    let dir = dir.display();
    println!("The libraries are in {dir}, and `ironpage up` works now.");
    for share in env!("POSTGRES_SHAREDIRS").split(':') {
        println!("Only CREATE EXTENSION ironpage needs one more step: sudo cp {dir}/extension/ironpage* {share}/extension/");
    }
    Ok(())
}

/// Replaces a file by renaming, so that processes that have mapped the old file are not affected.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
    let temporary = path.with_added_extension("new");
    fs::write(&temporary, content).and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
        let _ = fs::remove_file(&temporary);
    })
}

fn remove(dir: &Path) -> Result<(), String> {
    FILES.iter().try_for_each(|(name, _)| delete(&dir.join(name), |path| fs::remove_file(path)))?;
    ["extension/shim", "extension"].iter().try_for_each(|name| delete(&dir.join(name), |path| fs::remove_dir(path)))
}

/// Deletes `path` with `how`, if it exists.
fn delete(path: &Path, how: fn(&Path) -> io::Result<()>) -> Result<(), String> {
    match how(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(format!("cannot delete {}: {error}", path.display())),
        _ => Ok(()),
    }
}
