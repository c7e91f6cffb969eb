//! Host names and addresses, for certificates and connection strings.

use ironpage_endpoint::names::check_name;
use ironpage_endpoint::{Error, Result};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

pub fn parse_host(text: &str) -> std::result::Result<String, String> {
    let is_name = text.len() <= 253 && text.split('.').all(|label| check_name(label).is_ok());
    if is_name || text.parse::<IpAddr>().is_ok() {
        Ok(text.into())
    } else {
        Err("write a host name or an IP address, without a port".into())
    }
}

pub fn host_name() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname")
        .ok()
        .and_then(|name| parse_host(name.trim()).ok())
        .unwrap_or("localhost".into())
}

/// The address at which `other` reaches a listener of this machine. For one on all addresses, the routing table decides.
pub fn seen_from(other: SocketAddr, listen: SocketAddr) -> Result<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return Ok(listen);
    }
    let any: IpAddr = if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Connecting a datagram socket sends nothing (udp(7)).
    let own = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(other).and_then(|()| socket.local_addr()));
    let own = own.map_err(|error| Error::Refused(format!("there is no route to {}: {error}", other.ip())))?;
    Ok(SocketAddr::new(own.ip(), listen.port()))
}
