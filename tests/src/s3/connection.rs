//! Serves each connection in a thread, and applies the faults of the network.

use super::faults::flipped;
use super::wire::{Request, Response};
use super::{Fault, LOG_ENTRIES_MAX, Logged, Shared, api, relative};
use rustls::{ServerConnection, StreamOwned};
use std::io::{BufReader, Read, Write};
use std::net::TcpListener;
use std::time::Duration;

enum Outcome {
    Answer(Response),
    Reset,
    /// The client waits until it gives up.
    Silence,
}

pub(super) fn accept(listener: &TcpListener, state: &Shared) {
    for stream in listener.incoming().flatten().take_while(|_| !state.lock().stopped) {
        let state = state.clone();
        std::thread::spawn(move || {
            let _ = stream.set_nodelay(true);
            // Closing the socket then sends a reset.
            let _ = socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO));
            let tls = state.lock().tls.clone();
            match tls {
                Some(config) => serve_all(StreamOwned::new(ServerConnection::new(config).unwrap(), stream), &state),
                None => serve_all(stream, &state),
            }
        });
    }
}

fn serve_all(stream: impl Read + Write, state: &Shared) {
    let mut reader = BufReader::new(stream);
    while serve(&mut reader, state).is_some() {}
}

/// Serves one request. `None` ends the connection.
fn serve(reader: &mut BufReader<impl Read + Write>, state: &Shared) -> Option<()> {
    let mut request = Request::read_head(reader).filter(|_| !state.lock().stopped)?;
    let faults = state.lock().rules.draw(&request);
    let outcome = match read_body(reader, &request, &faults) {
        Some(body) => {
            request.body = body.into();
            handle(state, &mut request, &faults)
        }
        None => Outcome::Reset,
    };
    record(state, request, &faults, &outcome);
    match outcome {
        Outcome::Answer(response) => write(reader.get_mut(), &response, &faults),
        Outcome::Reset => None,
        Outcome::Silence => std::io::copy(reader, &mut std::io::sink()).ok().and(None),
    }
}

fn read_body(reader: &mut impl Read, request: &Request, faults: &[Fault]) -> Option<Vec<u8>> {
    if faults.contains(&Fault::Down) {
        return None;
    }
    let length: usize = request.header("content-length").unwrap_or("0").parse().ok()?;
    let mut body = vec![0; if faults.contains(&Fault::ResetMidBody) { length / 2 } else { length }];
    reader.read_exact(&mut body).ok()?;
    (body.len() == length).then_some(body)
}

fn handle(state: &Shared, request: &mut Request, faults: &[Fault]) -> Outcome {
    let flip = |body: &[u8]| flipped(body, state.lock().rules.dice.roll()).into();
    for &fault in faults {
        match fault {
            Fault::Slow(delay) => std::thread::sleep(delay),
            Fault::Silent | Fault::Late => return Outcome::Silence,
            Fault::Busy => return Outcome::Answer(Response::error(503, "SlowDown")),
            Fault::Conflict => return Outcome::Answer(Response::error(409, "ConditionalRequestConflict")),
            Fault::WebPage(status) => return Outcome::Answer(Response::new(status, "<html><h1>Maintenance</h1></html>")),
            Fault::FlipInTransit => request.body = flip(&request.body),
            _ => {}
        }
    }
    let mut response = api::execute(state, request, faults);
    if faults.contains(&Fault::FlipInTransit) && request.body.is_empty() {
        response.body = flip(&response.body);
    }
    if faults.contains(&Fault::LostAnswer) { Outcome::Reset } else { Outcome::Answer(response) }
}

/// Logs the request, and keeps it if it is late.
fn record(state: &Shared, request: Request, faults: &[Fault], outcome: &Outcome) {
    let response = if let Outcome::Answer(response) = outcome { Some(response) } else { None };
    let mut state = state.lock();
    if state.log.len() == LOG_ENTRIES_MAX {
        state.log.pop_front();
    }
    state.log.push_back(Logged {
        verb: request.verb,
        key: relative(&request.key).into(),
        status: response.map(|response| response.status),
        bytes: request.body.len() + response.map_or(0, |response| response.body.len()),
        digest: request.header("x-amz-content-sha256").unwrap_or_default().into(),
        had_virtual_host: request.has_virtual_host,
        had_condition: request.has_condition(),
        had_checksum: request.has_checksum(),
        faults: faults.into(),
    });
    if matches!(outcome, Outcome::Silence) && faults.contains(&Fault::Late) {
        state.late.push(request);
    }
}

fn write(stream: &mut impl Write, response: &Response, faults: &[Fault]) -> Option<()> {
    stream.write_all(response.head().as_bytes()).ok()?;
    if faults.contains(&Fault::ResetMidBody) {
        return stream.write_all(&response.body[..response.body.len() / 2]).ok().and(None);
    }
    stream.write_all(&response.body).and_then(|()| stream.flush()).ok()
}
