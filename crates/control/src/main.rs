//! The control plane: an HTTP API for projects, branches and endpoints, and the workers that carry out its operations.
//!
//! A request ([`http`]) only writes rows ([`store`]): the objects, and an [`operation`] that lists the steps to take. Workers
//! take these steps at the pageserver ([`storage`]), at the agent ([`definitions`]) and in endpoints ([`sql`]). Every step can
//! be repeated, so the process may be killed at any time. [`accounts`] knows who is calling, and the [`console`] and [`neon`] are
//! clients of the API like any other.

// This program is no storage daemon, and the simulator never runs it.
#![allow(clippy::disallowed_methods)]

mod accounts;
mod app;
mod backups;
mod check;
mod client;
mod console;
mod copy;
mod deadlines;
mod definitions;
mod deleted;
mod error;
mod fault;
mod forwarding;
mod http;
mod imports;
mod listener;
mod maintenance;
mod names;
mod neon;
mod operation;
mod passwords;
mod plain_text;
mod postgres_settings;
mod samples;
mod schemas;
mod script;
mod sealing;
mod settings;
mod sql;
mod storage;
mod store;
mod tls;
mod tools;
mod usage;
mod values;

use anyhow::Context;
use clap::Parser;
use ironpage_agent_wire::service;
use ironpage_agent_wire::tls::IdentityFile;
use ironpage_telemetry::log::{self, Level};
use ironpage_telemetry::notice::{self, Notice};
use listener::Destination;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};

/// Calls to the pageserver block a thread each.
const BLOCKING_THREADS_MAX: usize = 64;

/// The control plane of an Ironpage cluster. `ironpage up --control` starts it.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// The service's directory, which `ironpage up --control` fills
    #[arg(long, required_unless_present = "openapi")]
    dir: Option<PathBuf>,
    /// Print the OpenAPI document and exit
    #[arg(long, conflicts_with = "dir")]
    openapi: bool,
}

fn main() -> ExitCode {
    let Some(dir) = Arguments::parse().dir else {
        println!("{:#}", http::document());
        return ExitCode::SUCCESS;
    };
    match run(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::write(Level::Error, &format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(dir: PathBuf) -> anyhow::Result<()> {
    let (settings, listener) = service::begin(&dir)?;
    let identity = IdentityFile::open(&dir, b"http/1.1")?;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build()?;
    if let Some(upstream) = settings.upstream.clone() {
        log::write(Level::Info, &format!("the API server listens at {}, for {}", settings.listen, upstream.relay));
        notice::send(Notice::Ready, "listening");
        return runtime.block_on(async {
            match listener::serve(tokio::net::TcpListener::from_std(listener)?, identity, Destination::Host(dir, upstream)).await {}
        });
    }
    ironpage_storage_client::transport::use_credentials(Some(&dir)).context("cannot read the credentials for the pageserver")?;
    let app = Arc::new(app::App::new(dir, settings));
    let served = runtime.block_on(async {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let api = http::router(app.clone());
        let router = console::router(api.clone()).nest_service(neon::PREFIX, neon::router(api, app.settings.clone()));
        log::write(Level::Info, &format!("the control plane listens at {}", app.settings.listen));
        notice::send(Notice::Ready, "listening");
        tokio::select! {
            never = listener::serve(listener, identity, Destination::Here(router.clone())) => match never {},
            never = forwarding::take(&app.agent, router) => match never {},
            never = maintenance::run(&app) => match never {},
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        notice::send(Notice::Stopping, "stopping");
        log::write(Level::Info, "the control plane stops; unfinished operations continue at its next start");
        Ok(())
    });
    runtime.shutdown_background();
    served
}
