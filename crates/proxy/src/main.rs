//! The SQL proxy: one address for all branches. docs/guides/proxy.md is its manual.
//!
//! [`session`] takes a connection through its steps: [`greeting`] (TLS and the startup packet), [`admission`] (the password),
//! [`backend`] (the wake-up and the login at Postgres) and [`relay`]. A client of the pooled address goes to its endpoint's pool
//! instead ([`pools`]). The modules [`startup`], [`route`], [`scram`] and [`frames`] do no I/O.
//!
//! [`http`] serves SQL over HTTP and Postgres inside a WebSocket on the same port, with the same admission and backend.

// This program is no storage daemon, and the simulator never runs it.
#![allow(clippy::disallowed_methods)]

mod admission;
mod backend;
mod balancer;
mod cancel;
mod counters;
mod frames;
mod greeting;
mod hasher;
mod http;
mod journal;
mod limits;
mod peers;
mod pools;
mod relay;
mod route;
mod scram;
mod session;
mod startup;
mod stream;

use anyhow::Context;
use clap::Parser;
use ironpage_agent_wire::service::{self, Settings};
use ironpage_agent_wire::{Agent, tls::IdentityFile};
use ironpage_pool::{failure, lock, message};
use ironpage_telemetry::log::{self, Level};
use ironpage_telemetry::notice::{self, Notice};
use ring::rand::SecureRandom;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

/// The SQL proxy of Ironpage: one address for all branches. `ironpage up --control` starts it.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// The proxy's directory, which `ironpage up --control` fills
    #[arg(long)]
    dir: PathBuf,
}

/// What all connections share. It lives as long as the process.
struct Proxy {
    settings: Settings,
    agent: Agent,
    identity: IdentityFile,
    /// Makes the salts of roles that do not exist.
    name_key: ring::hmac::Key,
    unauthenticated: limits::Unauthenticated,
    scram_throttle: limits::LoginThrottle,
    /// For HTTP and WebSockets. Any web page can send those from its visitor's address, which must not slow Postgres clients there.
    http_throttle: limits::LoginThrottle,
    hasher: hasher::Hasher,
    connections: limits::ConnectionLimits,
    memory: limits::Memory,
    pools: pools::Pools,
    cancels: cancel::Keys,
    peers: peers::Peers,
    journal: journal::Journal,
    counters: counters::Counters,
}

fn main() -> ExitCode {
    match run(&Arguments::parse().dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::write(Level::Error, &format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(dir: &Path) -> anyhow::Result<()> {
    let (settings, listener) = service::begin(dir)?;
    let path = dir.join(service::NAME_KEY);
    let name_key = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    anyhow::ensure!(name_key.len() >= 16, "{} must hold at least 16 random bytes; `ironpage up` replaces it", path.display());
    let proxy = Proxy {
        settings,
        agent: Agent::new(dir),
        identity: IdentityFile::open(dir, greeting::ALPN)?,
        name_key: ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &name_key),
        unauthenticated: Default::default(),
        scram_throttle: Default::default(),
        http_throttle: Default::default(),
        hasher: hasher::Hasher::new(),
        connections: Default::default(),
        memory: Default::default(),
        pools: pools::Pools::new(),
        cancels: Default::default(),
        peers: Default::default(),
        journal: Default::default(),
        counters: Default::default(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start threads")?;
    runtime.block_on(serve(Box::leak(Box::new(proxy)), listener))
}

async fn serve(proxy: &'static Proxy, listener: std::net::TcpListener) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = TcpListener::from_std(listener)?;
    let status = format!("listening at {}", proxy.settings.listen);
    log::write(Level::Info, &status);
    notice::send(Notice::Ready, &status);
    tokio::spawn(counters::report(proxy));
    tokio::spawn(peers::follow(proxy));
    tokio::select! {
        _ = tokio::spawn(accept(proxy, listener)) => anyhow::bail!("the task that accepts connections has failed"),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    notice::send(Notice::Stopping, "stopping");
    log::write(Level::Info, "stopping, which closes all connections");
    Ok(())
}

async fn accept(proxy: &'static Proxy, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => drop(tokio::spawn(session::run(proxy, socket, peer.ip().to_canonical()))),
            Err(error) => {
                proxy.journal.warn(&format!("cannot accept a connection: {error}"));
                // A lack of files or memory does not end at once.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    ring::rand::SystemRandom::new().fill(&mut bytes).expect("the kernel gives random bytes");
    bytes
}
