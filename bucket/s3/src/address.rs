//! The checked form of an `s3://` location.

use crate::{Error, Location};
use reqwest::Url;
use std::net::IpAddr;

/// Stores without regions expect this one in the signature.
const REGION_DEFAULT: &str = "us-east-1";
/// S3 allows keys of 1,024 bytes, and ours need less than 200.
const PREFIX_BYTES_MAX: usize = 800;

/// Where requests name the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Style {
    Path,
    Host,
}

#[derive(Debug)]
pub(crate) struct Address {
    pub endpoint: Url,
    pub region: String,
    pub name: String,
    /// Empty, or ends with a slash.
    pub prefix: String,
    pub style: Style,
}

impl Address {
    pub fn of(location: &Location) -> Result<Address, Error> {
        let (name, prefix) = name_and_prefix(&location.url).map_err(Error::Url)?;
        let region = location.region.as_deref().unwrap_or(REGION_DEFAULT);
        if !is_name(region, "-_") {
            return Err(Error::Region);
        }
        let (endpoint, style) = match (&location.endpoint, &location.region) {
            (Some(endpoint), _) => (endpoint.clone(), Style::Path),
            (None, None) => return Err(Error::NoStore),
            (None, Some(_)) => {
                let country = if region.starts_with("cn-") { ".cn" } else { "" };
                // Amazon's certificates cover only one more label in the host name.
                let is_label = is_name(name, "-") && name == name.to_lowercase();
                (format!("https://s3.{region}.amazonaws.com{country}"), if is_label { Style::Host } else { Style::Path })
            }
        };
        let endpoint = parse_endpoint(&endpoint).map_err(Error::Endpoint)?;
        Ok(Address { endpoint, region: region.into(), name: name.into(), prefix, style })
    }

    /// The endpoint without its final slash.
    pub fn store(&self) -> &str {
        self.endpoint.as_str().trim_end_matches('/')
    }

    pub fn is_loopback(&self) -> bool {
        let host = self.endpoint.host_str().unwrap_or_default();
        host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}

fn name_and_prefix(url: &str) -> Result<(&str, String), &'static str> {
    let rest = url.strip_prefix("s3://").ok_or("is neither an s3:// URL nor a path")?;
    let (name, prefix) = rest.trim_end_matches('/').split_once('/').unwrap_or((rest.trim_end_matches('/'), ""));
    if name.contains([':', '@']) {
        return Err("contains a host or credentials, which belong in --s3-endpoint and --s3-credentials");
    }
    if !is_name(name, "-_.") {
        return Err("needs a bucket name of letters, digits, '-', '_' and '.'");
    }
    if prefix.is_empty() {
        return Ok((name, String::new()));
    }
    if prefix.split('/').any(|part| matches!(part, "" | "." | "..") || part != part.trim()) {
        return Err("has a prefix with '//', '.', '..', or a space at the edge of a part");
    }
    if prefix.len() > PREFIX_BYTES_MAX || prefix.contains(|c: char| c.is_control() || "?#\\".contains(c)) {
        return Err("has a prefix with '?', '#', '\\' or a control character, or of more than 800 bytes");
    }
    Ok((name, format!("{prefix}/")))
}

fn parse_endpoint(text: &str) -> Result<Url, &'static str> {
    if text.contains('@') {
        return Err("contains credentials, which belong in --s3-credentials");
    }
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https")).ok_or("is not an HTTP URL")?;
    if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
        return Err("continues after the host, but the bucket's name belongs in its s3:// URL");
    }
    Ok(url)
}

fn is_name(text: &str, punctuation: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(url: &str, endpoint: Option<&str>, region: Option<&str>) -> Result<Address, Error> {
        Address::of(&Location {
            url: url.into(),
            endpoint: endpoint.map(Into::into),
            region: region.map(Into::into),
            credentials: None,
        })
    }

    #[test]
    fn an_endpoint_gets_the_name_in_the_path_and_amazon_in_the_host() {
        let own = address("s3://data/a/b/", Some("http://[::1]:9000/"), None).unwrap();
        assert_eq!((own.store(), &*own.name, &*own.prefix, own.style), ("http://[::1]:9000", "data", "a/b/", Style::Path));
        assert!(own.is_loopback());
        let amazon = address("s3://data/", None, Some("eu-west-1")).unwrap();
        assert_eq!((amazon.store(), &*amazon.prefix, amazon.style), ("https://s3.eu-west-1.amazonaws.com", "", Style::Host));
        assert_eq!(address("s3://my.data", None, Some("eu-west-1")).unwrap().style, Style::Path);
        assert!(matches!(address("s3://data", None, None), Err(Error::NoStore)));
        assert!(matches!(address("s3://data", None, Some("a.b/")), Err(Error::Region)));
    }

    #[test]
    fn wrong_urls_are_refused_without_repeating_a_secret() {
        for url in ["", "s3://", "s3:///a", "s3://..", "s3://a/../b", "s3://a//b", "s3://id:hush@a", "s3://a/b?hush", "s3://a/b "]
        {
            let error = address(url, Some("http://localhost"), None).unwrap_err();
            assert!(matches!(error, Error::Url(_)) && !error.to_string().contains("hush"), "{url}: {error}");
        }
        for endpoint in ["", "localhost:9000", "http://id:hush@localhost", "http://localhost/data", "http://localhost:99999"] {
            let error = address("s3://data", Some(endpoint), None).unwrap_err();
            assert!(matches!(error, Error::Endpoint(_)) && !error.to_string().contains("hush"), "{endpoint}: {error}");
        }
    }
}
